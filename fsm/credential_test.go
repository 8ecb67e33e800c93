package fsm_test

import (
	"encoding/hex"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

const hour = 3_600_000

func TestTokenExpiresByClusterTime(t *testing.T) {
	w := newFixture(t)
	w.ok(w.user("bob"), w.login("user/bob", "b"))
	object := fsm.ObjToken(fsmtest.HashOf("b"))
	read := w.Read("user/bob", fsm.Ref{Vault: "ml", Path: "db"})
	read.Reads = w.reads(object)
	w.later(hour - 1)
	w.want(fsm.CodeOK, read)
	w.later(1)
	w.want(fsm.CodeExpired, read)
	w.want(fsm.CodeExpired, w.do(&fsm.TokenRenew{Hash: fsmtest.HashOf("b"), Expires: w.Now() + hour}))
	if token, ok := w.s.Token(fsmtest.HashOf("b")); !ok || token.Expires > w.s.Time() {
		t.Errorf("an expired token is not to be told from an unknown one: %+v", token)
	}
	w.later(fsm.TokenRetention.Milliseconds())
	if _, ok := w.s.Token(fsmtest.HashOf("b")); ok {
		t.Error("an expired token stayed")
	}
	w.want(fsm.CodeSuperseded, read)
}

func TestTokenRenewal(t *testing.T) {
	w := newFixture(t)
	w.ok(w.user("bob"), w.login("user/bob", "b"))
	renew := func(expires int64) fsm.Command {
		return w.do(&fsm.TokenRenew{Hash: fsmtest.HashOf("b"), Expires: expires, MAC: []byte("new")})
	}
	most := w.Now() + 24*hour
	w.want(fsm.CodeInvalid, renew(most+1))
	w.want(fsm.CodeExpired, renew(w.Now()))
	w.want(fsm.CodeOK, renew(w.Now()+3*hour))
	w.later(2*hour + 1) // past the original expiry plus TokenRetention
	if token, ok := w.s.Token(fsmtest.HashOf("b")); !ok || string(token.MAC) != "new" {
		t.Errorf("a renewed token went at its first expiry: %+v", token)
	}
	w.want(fsm.CodeOK, w.do(&fsm.TokenRevoke{Hash: fsmtest.HashOf("b")}))
	w.want(fsm.CodeNotFound, renew(w.Now()+hour))
	w.want(fsm.CodeNotFound, w.do(&fsm.TokenRevoke{Hash: fsmtest.HashOf("b")}))
}

func TestRevokingAllTokensAtOnce(t *testing.T) {
	for name, revoke := range map[string]func(*fixture) fsm.Command{
		"revoke": func(w *fixture) fsm.Command {
			return w.do(&fsm.TokenRevoke{Principal: "user/bob"})
		},
		"credentials": func(w *fixture) fsm.Command {
			return w.do(&fsm.TokenRevoke{Principal: "user/bob", Credentials: true})
		},
		"password": func(w *fixture) fsm.Command {
			return w.do(&fsm.UserPut{User: fsm.User{Name: "bob"}, Update: true, RevokeTokens: true})
		},
		"disable": func(w *fixture) fsm.Command { return w.disable("user/bob", true) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			w.ok(w.user("bob"), w.user("carol"), w.login("user/bob", "b1"), w.login("user/bob", "b2"),
				w.login("user/carol", "c"))
			w.ok(revoke(w))
			for token, want := range map[string]bool{"b1": false, "b2": false, "c": true, "t": true} {
				if _, ok := w.s.Token(fsmtest.HashOf(token)); ok != want {
					t.Errorf("token %s lives: %t", token, ok)
				}
				if index := w.s.Index(fsm.ObjToken(fsmtest.HashOf(token))); (index != 0) != want {
					t.Errorf("token %s has index %d", token, index)
				}
			}
			if name == "disable" {
				w.want(fsm.CodeDenied, w.login("user/bob", "b3"))
				w.ok(w.disable("user/bob", false))
			}
			// Revoked tokens stay revoked, and tokens issued after the revocation are valid.
			w.ok(w.login("user/bob", "b4"))
			if _, ok := w.s.Token(fsmtest.HashOf("b1")); ok {
				t.Error("a revoked token came back")
			}
			if _, ok := w.s.Token(fsmtest.HashOf("b4")); !ok {
				t.Error("a new token is revoked")
			}
			w.want(fsm.CodeExists, w.login("user/bob", "b4"))
		})
	}
	w := newFixture(t)
	w.want(fsm.CodeNotFound, w.do(&fsm.TokenRevoke{Principal: "user/none"}))
	w.want(fsm.CodeInvalid, w.do(&fsm.TokenRevoke{Principal: "cluster/x"}))
	w.want(fsm.CodeInvalid, w.do(&fsm.TokenRevoke{Hash: fsmtest.HashOf("t"), Credentials: true}))
	w.want(fsm.CodeNotFound, w.login("user/none", "x"))
}

// The response to a login with a one-time credential was lost. The client retries with the same
// request ID and client key. The client gets a new token, and the first token is revoked.
func TestLoginRetry(t *testing.T) {
	for _, oneTime := range []bool{true, false} {
		w := newFixture(t)
		id := fsmtest.HashOf("id")
		w.ok(w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}),
			w.do(&fsm.SecretIDPut{SecretID: fsm.SecretID{Hash: id, Workload: "ml/train", Expires: w.Now() + hour}}))
		login := func(token, client string, request [16]byte) fsm.Command {
			body := fsm.Login{Token: w.Token("workload/ml/train", token), ClientKey: []byte(client)}
			if oneTime {
				body.SecretID = id
			}
			c := w.Command("workload/ml/train", "login", "", &body)
			c.Request, c.Fingerprint = request, []byte("login")
			return c
		}
		request := w.RequestID()
		w.want(fsm.CodeOK, login("first", "client", request))
		if r := w.want(fsm.CodeOK, login("second", "client", request)); !r.Duplicate {
			t.Errorf("%+v", r)
		}
		w.want(fsm.CodeOK, login("third", "client", request))
		for token, want := range map[string]bool{"first": false, "second": false, "third": true} {
			if _, ok := w.s.Token(fsmtest.HashOf(token)); ok != want {
				t.Errorf("one-time %t: token %s lives: %t", oneTime, token, ok)
			}
		}
		// A retry with another client key is rejected, and the token stays valid.
		w.want(fsm.CodeUsed, login("thief", "other", request))
		if oneTime {
			w.want(fsm.CodeUsed, login("thief", "client", w.RequestID()))
			w.want(fsm.CodeUsed, login("thief", "client", [16]byte{}))
			// The secret ID stores the request ID of the login that used it. A reuse of that
			// request ID is therefore detected even if the command names another principal.
			disguised := login("thief", "other", request)
			disguised.Principal = "anonymous"
			w.want(fsm.CodeUsed, disguised)
		}
		if _, ok := w.s.Token(fsmtest.HashOf("third")); !ok {
			t.Error("a replay revoked the token")
		}
	}
}

func TestSecretIDRules(t *testing.T) {
	w := newFixture(t)
	id := fsmtest.HashOf("id")
	put := func(workload string, expires int64) fsm.Command {
		return w.do(&fsm.SecretIDPut{SecretID: fsm.SecretID{Hash: id, Workload: workload, Expires: expires}})
	}
	login := func(principal string) fsm.Command {
		return w.Command(principal, "login", "", &fsm.Login{Token: w.Token(principal, "x"), SecretID: id})
	}
	w.want(fsm.CodeNotFound, put("ml/train", w.Now()+hour))
	w.ok(w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}),
		w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/other"}}))
	w.want(fsm.CodeExists, w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}))
	w.want(fsm.CodeNotFound, login("workload/ml/train"))
	w.want(fsm.CodeExpired, put("ml/train", w.Now()))
	w.ok(put("ml/train", w.Now()+hour))
	w.want(fsm.CodeExists, put("ml/train", w.Now()+hour))
	w.want(fsm.CodeDenied, login("workload/ml/other"))
	w.later(hour)
	w.want(fsm.CodeExpired, login("workload/ml/train"))
	w.ok(w.disable("workload/ml/train", true))
	id = fsmtest.HashOf("id2")
	w.want(fsm.CodeDenied, put("ml/train", w.Now()+hour))
}

func TestEnrollment(t *testing.T) {
	w := emptyFixture(t)
	w.ok(w.Genesis())
	wrong := w.Enroll("alice", "t")
	wrong.Body = &fsm.Enroll{
		Hash: fsmtest.HashOf("enrolment"), User: fsm.User{Name: "alice"}, Token: w.Token("user/alice", "t"),
		Roles: []fsm.RoleBinding{{Role: "Operator", Principal: "user/alice"}},
	}
	w.want(fsm.CodeInvalid, wrong)
	if _, ok := w.s.User("alice"); ok {
		t.Error("a rejected enrollment made a user")
	}
	enroll := w.Enroll("alice", "t1")
	w.want(fsm.CodeOK, enroll)
	if roles := w.s.Roles("user/alice"); len(roles) != 1 || roles[0].Role != fsm.RoleSecurityEngineer {
		t.Errorf("%+v", roles)
	}
	retry := w.Enroll("alice", "t2")
	retry.Request, retry.Fingerprint = enroll.Request, enroll.Fingerprint
	if r := w.want(fsm.CodeOK, retry); !r.Duplicate {
		t.Errorf("%+v", r)
	}
	_, first := w.s.Token(fsmtest.HashOf("t1"))
	_, second := w.s.Token(fsmtest.HashOf("t2"))
	if first || !second {
		t.Errorf("after the retry the first token lives: %t, the second: %t", first, second)
	}
	w.want(fsm.CodeUsed, w.Enroll("mallory", "m"))
	put := func(expires int64) fsm.Command {
		return w.do(&fsm.EnrollmentPut{Enrollment: fsm.Enrollment{Hash: fsmtest.HashOf("e2"), Expires: expires}})
	}
	w.want(fsm.CodeExpired, put(w.Now()))
	w.ok(put(w.Now() + hour))
	w.want(fsm.CodeExists, put(w.Now()+hour))
	late := func() fsm.Command {
		return w.Command("anonymous", "enrol", "", &fsm.Enroll{
			Hash: fsmtest.HashOf("e2"), User: fsm.User{Name: "late"}, Token: w.Token("user/late", "l"),
		})
	}
	w.later(hour)
	w.want(fsm.CodeExpired, late())
	w.later(fsm.OneTimeRetention.Milliseconds())
	w.want(fsm.CodeNotFound, late())
}

func TestLastSecurityEngineerStays(t *testing.T) {
	w := newFixture(t)
	w.ok(w.user("bob"))
	revoke := func(principal string) fsm.Command {
		return w.do(&fsm.RoleRevoke{Role: fsm.RoleSecurityEngineer, Principal: principal})
	}
	w.want(fsm.CodeLastSecurityEngineer, revoke("user/alice"))
	w.want(fsm.CodeLastSecurityEngineer, w.disable("user/alice", true))
	w.ok(w.grant(fsm.RoleSecurityEngineer, "user/bob"), w.disable("user/bob", true))
	w.want(fsm.CodeLastSecurityEngineer, revoke("user/alice")) // a disabled SecurityEngineer does not count
	w.want(fsm.CodeOK, revoke("user/bob"))                     // the disabled user can lose the role
	w.ok(w.disable("user/bob", false), w.grant(fsm.RoleSecurityEngineer, "user/bob"))
	// In one entry, the second command sees the change of the first.
	results := w.apply(revoke("user/alice"), w.disable("user/bob", true), revoke("user/bob"))
	for i, want := range []fsm.Code{fsm.CodeOK, fsm.CodeLastSecurityEngineer, fsm.CodeLastSecurityEngineer} {
		if results[i].Code != want {
			t.Errorf("record %d: %+v", i, results[i])
		}
	}
	if n := w.s.SecurityEngineers(); n != 1 {
		t.Errorf("%d enabled SecurityEngineers", n)
	}
	if _, ok := w.s.User("bob"); !ok || len(w.s.Bindings()) != 1 {
		t.Errorf("bindings %+v", w.s.Bindings())
	}
}

func TestUsersAndRoles(t *testing.T) {
	w := newFixture(t)
	w.want(fsm.CodeOK, w.user("bob"))
	w.want(fsm.CodeExists, w.user("bob"))
	w.want(fsm.CodeInvalid, w.user("a/b"))
	update := func(u fsm.User) fsm.Command { return w.do(&fsm.UserPut{User: u, Update: true}) }
	w.want(fsm.CodeNotFound, update(fsm.User{Name: "none"}))
	// UserPut must not change the Disabled field. Only the PrincipalDisable command may, because
	// that command also revokes tokens and keeps the last SecurityEngineer enabled.
	w.want(fsm.CodeInvalid, update(fsm.User{Name: "alice", Disabled: true}))
	w.want(fsm.CodeInvalid, w.do(&fsm.UserPut{User: fsm.User{Name: "new", Disabled: true}}))
	w.want(fsm.CodeOK, update(fsm.User{Name: "bob", Password: []byte("sealed")}))
	if u, _ := w.s.User("bob"); string(u.Password) != "sealed" || u.Created == 0 {
		t.Errorf("%+v", u)
	}
	w.want(fsm.CodeNotFound, w.grant("Auditor", "user/none"))
	w.want(fsm.CodeInvalid, w.grant("Auditor", "bob"))
	w.want(fsm.CodeOK, w.grant("Operator", "user/bob"))
	w.want(fsm.CodeOK, w.grant("Auditor", "user/bob"))
	w.want(fsm.CodeExists, w.grant("Auditor", "user/bob"))
	if roles := w.s.Roles("user/bob"); len(roles) != 2 || roles[0].Role != "Auditor" || roles[0].By != "user/alice" {
		t.Errorf("%+v", roles)
	}
	revoke := func(role string) fsm.Command {
		return w.do(&fsm.RoleRevoke{Role: role, Principal: "user/bob"})
	}
	w.want(fsm.CodeNotFound, revoke("PipelineOwner"))
	w.want(fsm.CodeOK, revoke("Auditor"))
	w.want(fsm.CodeOK, revoke("Operator"))
	w.want(fsm.CodeNotFound, revoke("Operator"))
	if w.s.Index(fsm.ObjRoles("user/bob")) != 0 {
		t.Error("no role is not absent")
	}
	w.want(fsm.CodeNotFound, w.disable("user/none", true))
	w.want(fsm.CodeInvalid, w.disable("vault/ml", true))
	w.want(fsm.CodeNotFound, w.do(&fsm.PolicyDelete{Name: "none"}))
	w.want(fsm.CodeInvalid, w.do(&fsm.PolicyPut{Policy: fsm.Policy{Name: "p"}}))
}

func TestCertificates(t *testing.T) {
	w := newFixture(t)
	key := fsmtest.HashOf("cert")
	certificate := func(principal string, expires int64) fsm.Command {
		return w.do(&fsm.Certificate{Principal: principal, Key: key, Serial: "1", Expires: expires})
	}
	w.want(fsm.CodeNotFound, certificate("user/none", w.Now()+hour))
	w.want(fsm.CodeExpired, certificate("user/alice", w.Now()))
	w.want(fsm.CodeOK, certificate("user/alice", w.Now()+hour))
	w.want(fsm.CodeOK, certificate("user/alice", w.Now()+2*hour)) // renewal with the same key
	w.ok(w.user("bob"))
	w.want(fsm.CodeExists, certificate("user/bob", w.Now()+hour))
	w.later(hour + 1)
	if _, ok := w.s.Certificate(key); !ok {
		t.Error("a renewed certificate went at its first expiry")
	}
	w.later(hour)
	if _, ok := w.s.Certificate(key); ok {
		t.Error("an expired certificate stayed")
	}
}

// TokenRevoke can also revoke a principal's credentials. Credentials issued later are not affected.
func TestCredentialsAreRevoked(t *testing.T) {
	for name, revoke := range map[string]func(w *fixture, principal string) fsm.Command{
		"tokens alone": func(w *fixture, principal string) fsm.Command {
			return w.do(&fsm.TokenRevoke{Principal: principal})
		},
		"revoke": func(w *fixture, principal string) fsm.Command {
			return w.do(&fsm.TokenRevoke{Principal: principal, Credentials: true})
		},
		"disable": func(w *fixture, principal string) fsm.Command { return w.disable(principal, true) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			key, id := fsmtest.HashOf("cert"), fsmtest.HashOf("id")
			certificate := func() fsm.Command {
				return w.do(&fsm.Certificate{
					Principal: "user/bob", Key: key, Serial: "1", Expires: w.Now() + 2*hour, Revocations: 7,
				})
			}
			secretID := func(h []byte) fsm.Command {
				return w.do(&fsm.SecretIDPut{
					SecretID: fsm.SecretID{Hash: h, Workload: "ml/train", Expires: w.Now() + hour, Revocations: 7},
				})
			}
			w.ok(w.user("bob"), w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}),
				certificate(), secretID(id))
			rests := w.reads(fsm.ObjCertificate(key), fsm.ObjSecretID(id))
			w.ok(revoke(w, "user/bob"), revoke(w, "workload/ml/train"))
			revoked := name != "tokens alone"
			_, lives1 := w.s.Certificate(key)
			_, lives2 := w.s.SecretID(id)
			if lives1 == revoked || lives2 == revoked {
				t.Errorf("the certificate lives: %t, the secret id: %t", lives1, lives2)
			}
			for _, read := range rests {
				c := w.Command("anonymous", "login", "", nil)
				c.Reads = []fsm.Read{read}
				want := fsm.CodeOK
				if revoked {
					want = fsm.CodeSuperseded
				}
				w.want(want, c)
			}
			if !revoked {
				return
			}
			if name == "disable" {
				w.ok(w.disable("user/bob", false), w.disable("workload/ml/train", false))
			}
			login := func(principal, token string, body fsm.Login) fsm.Command {
				body.Token = w.Token(principal, token)
				body.Token.Expires, body.Token.MaxExpires = w.Now()+1, w.Now()+1
				return w.Command(principal, "login", "", &body)
			}
			w.want(fsm.CodeNotFound, login("user/bob", "x", fsm.Login{Certificate: key}))
			w.want(fsm.CodeNotFound, login("workload/ml/train", "y", fsm.Login{SecretID: id}))
			id = fsmtest.HashOf("id2")
			w.ok(certificate(), secretID(id), login("user/bob", "x", fsm.Login{Certificate: key}),
				login("workload/ml/train", "y", fsm.Login{SecretID: id}))
		})
	}
}

func TestCertificateLoginEndsWithTheCertificate(t *testing.T) {
	w := newFixture(t)
	key := fsmtest.HashOf("cert")
	w.ok(w.user("bob"), w.do(&fsm.Certificate{Principal: "user/bob", Key: key, Serial: "1", Expires: w.Now() + hour}))
	login := func(principal string, most int64) fsm.Command {
		token := w.Token(principal, "x")
		token.Expires, token.MaxExpires = min(token.Expires, most), most
		return w.Command(principal, "login", "", &fsm.Login{Token: token, Certificate: key})
	}
	end := w.Now() + hour
	w.want(fsm.CodeInvalid, login("user/bob", end+1))
	w.want(fsm.CodeDenied, login("user/alice", end))
	w.want(fsm.CodeOK, login("user/bob", end))
	w.ok(w.user("carol"))
	w.want(fsm.CodeNotFound, w.Command("user/carol", "login", "", &fsm.Login{
		Token: w.Token("user/carol", "c"), Certificate: fsmtest.HashOf("none"),
	}))
}

func TestPasswordChangeKeepsOneLogin(t *testing.T) {
	w := newFixture(t)
	w.ok(w.user("bob"), w.login("user/bob", "b1"), w.login("user/bob", "b2"))
	rest := w.reads(fsm.ObjToken(fsmtest.HashOf("b1")))
	change := func(keep string) fsm.Command {
		return w.do(&fsm.UserPut{
			User: fsm.User{Name: "bob", Password: []byte("new")}, Update: true, RevokeTokens: true,
			Keep: fsmtest.HashOf(keep),
		})
	}
	lives := func(want map[string]bool) {
		t.Helper()
		for token, live := range want {
			if _, ok := w.s.Token(fsmtest.HashOf(token)); ok != live {
				t.Errorf("token %s lives: %t", token, ok)
			}
		}
	}
	w.ok(change("b1"))
	lives(map[string]bool{"b1": true, "b2": false, "t": true})
	still := w.Read("user/bob", fsm.Ref{Vault: "ml", Path: "db"})
	still.Reads = rest
	w.want(fsm.CodeOK, still) // a command that depends on the kept token still succeeds
	w.ok(change("b2"))        // asking to keep a token that is already revoked does not revive it
	lives(map[string]bool{"b1": false, "b2": false})
	w.ok(w.login("user/bob", "b3"))
	w.ok(change("t")) // asking to keep another user's token revokes all of bob's tokens
	lives(map[string]bool{"b3": false, "t": true})
}

// The state records who created each credential or password, and when it was last used.
func TestOriginOfCredentials(t *testing.T) {
	w := newFixture(t)
	key, id, join := fsmtest.HashOf("cert"), fsmtest.HashOf("id"), fsmtest.HashOf("join")
	train := w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}})
	w.ok(w.user("bob"), train)
	certificate := func() fsm.Command {
		return w.do(&fsm.Certificate{Principal: "workload/ml/train", Key: key, Serial: "1", Expires: w.Now() + 3*hour})
	}
	w.ok(w.user("carol"), certificate(), w.do(&fsm.SecretIDPut{
		SecretID: fsm.SecretID{Hash: id, Workload: "ml/train", Expires: w.Now() + hour},
	}),
		w.do(&fsm.JoinTokenPut{JoinToken: fsm.JoinToken{
			Hash: join, Node: "n9", Fingerprint: fsmtest.Fingerprint("n9"), Expires: w.Now() + hour,
		}}))
	objects := []string{fsm.ObjUser("carol"), fsm.ObjCertificate(key), fsm.ObjSecretID(id), fsm.ObjJoinToken(join)}
	for _, object := range objects {
		if o := w.s.Origin(object); o.By != "user/alice" || o.Used != 0 {
			t.Errorf("%s: %+v", object, o)
		}
	}
	login := func(token string, body fsm.Login, claims ...fsm.Claim) fsm.Command {
		body.Token = w.Token("workload/ml/train", token)
		body.Token.MaxExpires, body.Token.Claims = w.Now()+2*hour, claims
		if claims != nil {
			body.Token.BindingEpoch = w.s.Origin(fsm.ObjCertificate(key)).Epoch
		}
		return w.Command("workload/ml/train", "login", "", &body)
	}
	w.ok(login("by-cert", fsm.Login{Certificate: key}, fsm.Claim{
		Name: fsm.ClaimCertificate, Value: hex.EncodeToString(key),
	}),
		login("by-id", fsm.Login{SecretID: id}), w.login("user/carol", "c"))
	for _, object := range objects[:3] {
		if o := w.s.Origin(object); o.By != "user/alice" || o.Used != w.s.Time() {
			t.Errorf("%s was used: %+v", object, o)
		}
	}

	// Deleting either credential immediately revokes the tokens issued for it.
	lives := func(token string) bool { _, ok := w.s.Token(fsmtest.HashOf(token)); return ok }
	w.ok(certificate()) // renewal with the same key
	if !lives("by-cert") {
		t.Error("renewing a certificate ended the login by it")
	}
	w.ok(w.do(&fsm.CredentialRevoke{Certificate: key}))
	if lives("by-cert") || !lives("by-id") || !lives("c") {
		t.Errorf("by certificate %t, by secret id %t, by password %t", lives("by-cert"), lives("by-id"), lives("c"))
	}
	w.want(fsm.CodeNotFound, login("again", fsm.Login{Certificate: key}))
	w.ok(certificate())
	if lives("by-cert") {
		t.Error("a new certificate of the same key brought the login back")
	}
	w.ok(w.do(&fsm.CredentialRevoke{SecretID: id}), w.do(&fsm.CredentialRevoke{JoinToken: join}))
	if lives("by-id") {
		t.Error("the login by the secret id lives")
	}
	w.want(fsm.CodeNotFound, w.do(&fsm.CredentialRevoke{SecretID: id}))
	w.want(fsm.CodeNotFound, w.do(&fsm.CredentialRevoke{}))
	// Let the credentials expire. The invariant check at the end of the test verifies that their
	// Origin records were deleted too.
	w.later(3 * hour)
}

// Key holders can approve break-glass access for a SecurityEngineer. The proposer verifies and
// counts the shares; the state only stores the result.
func TestAccessByKeyHolders(t *testing.T) {
	w := newFixture(t)
	code := fsmtest.HashOf("code")
	approvals := []fsm.AccessApproval{{KeyHolder: 1, Deal: []byte("deal"), Code: code, At: w.Now()}}
	w.ok(w.do(&fsm.AccessApprove{Approvals: approvals}))
	if a, ok := w.s.Access(); !ok || len(a.Approvals) != 1 || a.Enrolled != 0 {
		t.Errorf("%+v", a)
	}
	w.want(fsm.CodeInvalid, w.do(&fsm.AccessApprove{Approvals: make([]fsm.AccessApproval, 33)}))
	enough := &fsm.AccessApprove{KeyHolders: []uint32{1, 3}, Enrollment: fsm.Enrollment{
		Hash: code, Roles: []string{fsm.RoleSecurityEngineer}, Expires: w.Now() + hour,
	}}
	w.ok(w.do(enough))
	a, _ := w.s.Access()
	if _, ok := w.s.Enrollment(code); !ok || len(a.Approvals) != 0 || a.Enrolled != w.s.Time() ||
		len(a.KeyHolders) != 2 {
		t.Errorf("%t %+v", ok, a)
	}
	w.want(fsm.CodeExists, w.do(enough))
	w.ok(w.do(&fsm.AccessApprove{Approvals: approvals}))
	if b, _ := w.s.Access(); b.Enrolled != a.Enrolled {
		t.Error("a new approval hides the enrollment before it")
	}
}
