package api_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/auth/passkey/passkeytest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

func startWithClock(t *testing.T) (*apitest.Cluster, *clustertest.Clock) {
	t.Parallel()
	clock := &clustertest.Clock{}
	return apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}}), clock
}

func TestWebSessionEnds(t *testing.T) {
	c, clock := startWithClock(t)
	session := func(f webForm, active bool) error {
		_, err := hizov1.NewPasskeyServiceClient(f).Session(t.Context(), &hizov1.SessionRequest{Active: active})
		return err
	}
	busy, idle, left := webLogin(c, "alice"), webLogin(c, "alice"), webLogin(c, "alice")
	_, err := hizov1.NewAuthServiceClient(left).Logout(t.Context(), &hizov1.LogoutRequest{})
	endsWith(t, "logout", err, "")
	endsWith(t, "after the logout", session(left, true), "Unauthenticated")
	for minutes := 4; minutes < 8*60; minutes += 4 {
		clock.Advance(4 * time.Minute)
		endsWith(t, "a busy session", session(busy, true), "")
		if minutes == 16 {
			endsWith(t, "16 idle minutes", session(idle, true), "Unauthenticated")
		}
		if minutes < 16 {
			store := c.Leader().Store()
			before := store.AuditSize()
			endsWith(t, "an open tab", session(idle, false), "")
			endsWith(t, "a second click", session(busy, true), "")
			for rec := range store.AuditRecords(before, store.AuditSize()) {
				if rec.Principal == "user/alice" {
					t.Errorf("a record %s", rec.Action)
				}
			}
		}
	}
	clock.Advance(4 * time.Minute)
	endsWith(t, "after 8 hours", session(busy, true), "Unauthenticated")
}

func TestStolenCookie(t *testing.T) {
	c, _ := startWithClock(t)
	bob, _ := webEngineer(c)
	if err := webReveal("db", "password",
		0)(c.As(&hizov1.LoginResponse{Token: bob.token})); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("the cookie at the gRPC port: %v", err)
	}
	swapped := bob
	swapped.token = c.Engineer.Token
	endsWith(t, "a token as a cookie", webReveal("db", "password", 0)(swapped), "Unauthenticated")

	c.Workload("ml/train", "")
	secrets, people, nodes := hizov1.NewSecretServiceClient, hizov1.NewIdentityServiceClient,
		hizov1.NewClusterServiceClient
	type (
		S = hizov1.SecretServiceClient
		I = hizov1.IdentityServiceClient
		C = hizov1.ClusterServiceClient
	)
	value, refs := map[string][]byte{"host": []byte("x")}, []*hizov1.FieldsRequest_Ref{
		{Vault: "ml", Path: "db"}, {Vault: "ml", Path: "other"},
	}
	for want, calls := range map[string]map[string]webCall{
		"this action requires a passkey": {
			"reveal": webReveal("db", "password", 0),
			"put":    webCallOf(secrets, S.Put, &hizov1.PutRequest{Vault: "ml", Path: "db", Fields: value}),
			"update": webCallOf(secrets, S.Update, &hizov1.UpdateRequest{Vault: "ml", Path: "db", Set: value}),
			"user":   webCallOf(people, I.CreateUser, &hizov1.CreateUserRequest{Name: "thief"}),
			"grant":  webCallOf(people, I.GrantRole, &hizov1.RoleRequest{Role: "PipelineOwner", Name: "alice"}),
			"revoke": webCallOf(people, I.RevokeRole, &hizov1.RoleRequest{Role: "Auditor", Name: "alice"}),
			"stop":   webCallOf(people, I.DisableUser, &hizov1.DisableRequest{Name: "alice"}),
			"seal":   webCallOf(nodes, C.Seal, &hizov1.SealRequest{}),
			"remove": webCallOf(nodes, C.Remove, &hizov1.RemoveRequest{Node: "n1"}),
			"policy": webPolicy(
				`permit(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource);`),
			"link": webCallOf(hizov1.NewPasskeyServiceClient, hizov1.PasskeyServiceClient.CreateLink,
				&hizov1.CreateLinkRequest{User: "alice", CodeHash: make([]byte, 32), Account: true}),
		},
		"a web session can't": {
			"upstream": webCallOf(hizov1.NewUpstreamServiceClient, hizov1.UpstreamServiceClient.ReleaseUpstream,
				&hizov1.ReleaseUpstreamRequest{Vault: "ml", Name: "db", Check: true}),
			"compare": webCallOf(secrets, S.Fields, &hizov1.FieldsRequest{Refs: refs, Compare: true}),
			"password": webCallOf(people, I.SetPassword, &hizov1.SetPasswordRequest{
				Name: "alice", Password: []byte("a password of the thief"),
			}),
			"secret id": webCallOf(people, I.CreateSecretID, &hizov1.CreateSecretIDRequest{Workload: "ml/train"}),
			"renew":     webCallOf(hizov1.NewAuthServiceClient, hizov1.AuthServiceClient.Renew, &hizov1.RenewRequest{}),
		},
		"shows one field":      {"all fields": webReveal("db", "", 0)},
		"this link is used up": {"enroll": webEnroll(auth.NewToken(auth.LinkCode).Reveal())},
		"":                     {"names": webCallOf(secrets, S.Fields, &hizov1.FieldsRequest{Refs: refs})},
	} {
		for what, call := range calls {
			endsWith(t, what, call(bob.fresh()), want)
		}
	}
}

func webPolicy(text string) webCall {
	return webCallOf(hizov1.NewPolicyServiceClient, hizov1.PolicyServiceClient.PutPolicy,
		&hizov1.PutPolicyRequest{Name: "web", Text: text})
}

func TestPasskeySignsOneRequest(t *testing.T) {
	c, clock := startWithClock(t)
	bob, key := webEngineer(c)
	reveal := webReveal("db", "password", 1)
	signed := bob.touch(key, reveal)
	for what, other := range map[string]webCall{
		"secret": webReveal("other", "password", 1), "field": webReveal("db", "user", 1), "version": webReveal("db",
			"password", 0),
		"method": webCallOf(hizov1.NewClusterServiceClient, hizov1.ClusterServiceClient.Seal, &hizov1.SealRequest{}),
	} {
		endsWith(t, "another "+what, other(signed), "another request")
	}
	for what, change := range map[string]func(*webForm){
		"reason": func(f *webForm) { f.reason = "x" }, "id": func(f *webForm) { f.id = f.fresh().id },
		"session": func(f *webForm) { f.token = webLogin(c, "bob").token },
	} {
		f := signed
		change(&f)
		endsWith(t, "another "+what, reveal(f), "another request")
	}
	for _, wrong := range []struct {
		want   string
		change func(*passkeytest.Key)
	}{
		{"another origin", func(k *passkeytest.Key) { k.Origin = "https://hizo.test" }},
		{"another origin", func(k *passkeytest.Key) { k.RPID = "test" }},
		{"another origin", func(k *passkeytest.Key) { k.Framed = true }},
		{"not verified", func(k *passkeytest.Key) { k.Flags = 1 }},
		{"not verified", func(k *passkeytest.Key) { k.Flags = 4 }},
		{"is wrong", func(k *passkeytest.Key) { k.Signer = passkeytest.New(t, pageOrigin).Signer }},
		{"not yours", func(k *passkeytest.Key) { k.ID = []byte("x") }},
	} {
		k := *key
		wrong.change(&k)
		endsWith(t, "a wrong response", reveal(bob.touch(&k, reveal)), wrong.want)
	}
	silent := bob
	silent.reason = " "
	endsWith(t, "no reason", reveal(silent), "give a reason")

	var values atomic.Int32
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			got, err := hizov1.NewSecretServiceClient(signed).Reveal(t.Context(), &hizov1.RevealRequest{
				Vault: "ml", Path: "db", Field: "password", Version: 1,
			})
			if string(got.GetFields()["password"]) == "canary-value" {
				values.Add(1)
			} else {
				endsWith(t, "a replay", err, "used before")
			}
		})
	}
	if all.Wait(); values.Load() != 1 {
		t.Errorf("%d values for one touch", values.Load())
	}
	record := signedRecord(t, c, "reveal")
	for what, forge := range map[string]func(*hizov1.AuditRecord){
		"secret": func(r *hizov1.AuditRecord) {
			r.Resource = "ml/other"
		}, "version": func(r *hizov1.AuditRecord) { r.Version = 2 },
		"field": func(r *hizov1.AuditRecord) {
			r.Detail = "field user"
		}, "reason": func(r *hizov1.AuditRecord) { r.Reason = "x" },
		"person": func(r *hizov1.AuditRecord) { r.Principal = "user/alice" },
		"session": func(r *hizov1.AuditRecord) {
			r.Claims["token"] = "x"
		}, "id": func(r *hizov1.AuditRecord) { r.RequestId = "x" },
		"statement": func(r *hizov1.AuditRecord) {
			r.Reason, r.Claims[passkey.Claim] = "x", strings.Replace(r.Claims[passkey.Claim], r.GetReason(), "x", 1)
		},
	} {
		forged := proto.CloneOf(record)
		forge(forged)
		_, _, err := passkey.VerifyRecord(forged)
		endsWith(t, "a record with another "+what, err, "another request")
	}
	late := bob.touch(key, reveal)
	clock.Advance(181 * time.Second)
	endsWith(t, "late", reveal(late), "has expired")
}

// signedRecord returns the newest audit record in which bob was allowed to perform the action. It
// first verifies the record, as an Auditor would.
func signedRecord(t *testing.T, c *apitest.Cluster, action string) *hizov1.AuditRecord {
	t.Helper()
	newest := func(action string) *hizov1.AuditRecord {
		found, err := c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{
			Principal: "user/bob", Action: action, Decision: "allowed",
		})
		if len(found.GetRecords()) == 0 {
			t.Fatalf("no record %s: %v", action, err)
		}
		return found.GetRecords()[0]
	}
	record := newest(action)
	s, id, err := passkey.VerifyRecord(record)
	if err != nil || s.Reason != "Störung 7" || !strings.Contains(newest("passkey.enroll").GetDetail(), "passkey="+id) {
		t.Fatalf("%v: %v", record, err)
	}
	return record
}

func TestPasskeyOverFailOver(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	bob, key := webEngineer(c)
	put := func(value string) webCall {
		return webCallOf(hizov1.NewSecretServiceClient, hizov1.SecretServiceClient.Update,
			&hizov1.UpdateRequest{Vault: "ml", Path: "db", Set: map[string][]byte{"password": []byte(value)}})
	}
	reveal := webReveal("db", "password", 0)
	used, unused, change := bob.touch(key, reveal), bob.touch(key, reveal), bob.touch(key, put("canary"))
	endsWith(t, "reveal", reveal(used), "")
	endsWith(t, "another value", put("thief")(change), "another request")
	endsWith(t, "put", put("canary")(change), "")
	c.Kill(c.Leader())
	c.StabilizeLeader()
	endsWith(t, "replay", reveal(used), "used before")
	endsWith(t, "a challenge of the old leader", reveal(unused), "")
	endsWith(t, "put again", put("canary")(change), "")
	if head, _ := c.Leader().Store().Secret("ml", "db"); head.Current != 2 {
		t.Errorf("version %d", head.Current)
	}
	if text := signedRecord(t, c, "put").String(); strings.Contains(text, "canary") ||
		strings.Contains(text, "Y2FuYXJ5") {
		t.Errorf("the value is in the record: %s", text)
	}
}

func TestPasskeyInPolicies(t *testing.T) {
	c, _ := startWithClock(t)
	bob, key := webEngineer(c)
	reveal, forbid := webReveal("db", "password", 0), `forbid(principal, action == Hizo::Action::"reveal", resource) `
	endsWith(t, "policy", webPolicy(forbid+`unless { context.confirmed };`)(c.Engineer), "")
	endsWith(t, "with a passkey", reveal(bob.touch(key, reveal)), "")
	endsWith(t, "command line", reveal(c.Engineer), "forbidden by policy")
	signed := bob.touch(key, reveal)
	endsWith(t, "policy", webPolicy(forbid+`when { context.method == "web" };`)(c.Engineer), "")
	endsWith(t, "web", reveal(signed), "forbidden by policy")
	endsWith(t, "command line", reveal(c.Engineer), "")
	c.User("carol", "Operator")
	endsWith(t, "no role", reveal(webLogin(c, "carol")), "SecurityEngineer")
}

func TestPasskeyIsReplacedAndRevoked(t *testing.T) {
	c, _ := startWithClock(t)
	bob, first := webEngineer(c)
	reveal := webReveal("db", "password", 0)
	edwards, large, weak := passkeytest.New(t, pageOrigin), passkeytest.New(t, pageOrigin), passkeytest.New(t,
		pageOrigin)
	_, edwards.Signer, _ = ed25519.GenerateKey(nil)
	large.Signer, _ = rsa.GenerateKey(rand.Reader, 2048)
	weak.Signer, _ = rsa.GenerateKey(rand.Reader, 1024)
	for _, key := range []*passkeytest.Key{edwards, large} {
		enroll := webEnroll(passkeyLink(t, c.Engineer, "bob"))
		endsWith(t, "a weak key", enroll(bob.touch(weak, enroll)), "none of")
		form := bob.touch(key, enroll)
		endsWith(t, "a spare", enroll(form), "")
		endsWith(t, "the form again", enroll(form), "")
		endsWith(t, "reveal by a spare", reveal(bob.touch(key, reveal)), "")
		key.Signer = first.Signer
		endsWith(t, "another key under the spare's id", reveal(bob.touch(key, reveal)), "is wrong")
	}
	code, err := tryLink(c.Engineer, &hizov1.CreateLinkRequest{User: "bob", Replace: true})
	endsWith(t, "link", err, "")
	endsWith(t, "before it is replaced", reveal(bob.touch(first, reveal)), "")
	last := bob.enroll(code)
	endsWith(t, "after it", reveal(bob.touch(first, reveal)), "revoked")
	l, err := c.Engineer.Passkeys().GetPasskeys(t.Context(), &hizov1.GetPasskeysRequest{User: "bob"})
	if len(l.GetPasskeys()) != 1 || l.GetPasskeys()[0].GetLinkBy() != "user/alice" {
		t.Fatal(l, err)
	}
	revoke := webCallOf(hizov1.NewPasskeyServiceClient, hizov1.PasskeyServiceClient.RevokePasskey,
		&hizov1.RevokePasskeyRequest{User: "bob", Id: l.GetPasskeys()[0].GetId()})
	endsWith(t, "by an Operator", revoke(c.User("carol", "Operator")), "permission denied")
	signed := bob.touch(last, reveal)
	endsWith(t, "revoke", revoke(c.Engineer), "")
	endsWith(t, "signed before", reveal(signed), "you have none")
}

func TestPasskeyEnrollmentIsChecked(t *testing.T) {
	c, _ := startWithClock(t)
	bob, first := webEngineer(c)
	key, enroll := passkeytest.New(t, pageOrigin), webEnroll(passkeyLink(t, c.Engineer, "bob"))
	endsWith(t, "another origin", enroll(bob.touch(passkeytest.New(t, "https://other.test"), enroll)), "another origin")
	endsWith(t, "a signature", enroll(bob.touch(key, webReveal("db", "password", 0))), "malformed")
	endsWith(t, "the same passkey", enroll(bob.touch(first, enroll)), "already")
	form := bob.touch(key, enroll)
	form.token = webLogin(c, "bob").token
	endsWith(t, "another session", enroll(form), "another request")
	carol := c.User("carol")
	endsWith(t, "the gRPC port", webEnroll(passkeyLink(t, c.Engineer, "carol"))(carol), "only the web UI")
}

func TestPasskeyFromADepartingUsersLinkIsRevoked(t *testing.T) {
	c, _ := startWithClock(t)
	bob, own := webEngineer(c)
	planted := bob.enroll(passkeyLink(t, c.User("mallory", "SecurityEngineer"), "bob"))
	must(c.Engineer.Identities().Stop(t.Context(), &hizov1.StopIdentityRequest{Principal: "user/mallory"}))
	made := must(c.Engineer.Identities().ListGrants(t.Context(),
		&hizov1.ListGrantsRequest{Principal: "mallory"})).GetGrants()
	if len(made) != 1 || !strings.HasPrefix(made[0].GetName(), "passkey/bob/") {
		t.Fatalf("mallory made %v", made)
	}
	end := func(maker string) webCall {
		return webCallOf(hizov1.NewIdentityServiceClient, hizov1.IdentityServiceClient.RevokeGrant,
			&hizov1.RevokeGrantRequest{User: maker, Grant: made[0].GetName()})
	}
	endsWith(t, "by an Operator", end("mallory")(c.User("carol", "Operator")), "permission denied")
	endsWith(t, "by its user", end("mallory")(bob.touch(own, end("mallory"))), "your own")
	endsWith(t, "under another maker", end("alice")(c.Engineer), "has made no")
	endsWith(t, "end", end("mallory")(c.Engineer), "")
	reveal := webReveal("db", "password", 0)
	endsWith(t, "the ended passkey", reveal(bob.touch(planted, reveal)), "revoked")
	endsWith(t, "the other passkey", reveal(bob.touch(own, reveal)), "")
}

func TestOneTimeLinks(t *testing.T) {
	c, clock := startWithClock(t)
	ctx, bob, carol := t.Context(), c.User("bob", "SecurityEngineer"), c.User("carol", "Operator")
	_, err := tryLink(bob, &hizov1.CreateLinkRequest{User: "bob"})
	endsWith(t, "for oneself", err, "another SecurityEngineer")
	_, err = tryLink(carol, &hizov1.CreateLinkRequest{User: "bob"})
	endsWith(t, "by an Operator", err, "permission denied")
	_, err = tryLink(bob, &hizov1.CreateLinkRequest{User: "carol", Login: true})
	endsWith(t, "one that logs in", err, "development")

	code, page := passkeyLink(t, bob, "carol"), webLogin(c, "carol")
	_, err = hizov1.NewPasskeyServiceClient(page).LoginLink(ctx, &hizov1.LinkRequest{Code: code})
	endsWith(t, "as a login", err, "login failed")
	endsWith(t, "by its maker", webEnroll(code)(webLogin(c, "bob")), "for another user")
	page.enroll(code)
	endsWith(t, "twice", webEnroll(code)(page.fresh()), "used up")

	ends := func(what, code string, end func()) {
		show := webCallOf(hizov1.NewPasskeyServiceClient, hizov1.PasskeyServiceClient.GetLink,
			&hizov1.LinkRequest{Code: code})
		endsWith(t, "before "+what, show(page), "")
		end()
		endsWith(t, "after "+what, show(page), "used up")
	}
	disable := func(user string, enable bool) {
		_, err := c.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: user, Enable: enable})
		endsWith(t, "disable", err, "")
	}
	ends("the user was disabled", passkeyLink(t, bob, "carol"), func() {
		disable("carol", false)
		disable("carol", true)
	})
	ends("the maker has left", passkeyLink(t, bob, "carol"), func() { disable("bob", false) })
	ends("the maker is back", passkeyLink(t, c.User("dave", "SecurityEngineer"), "carol"), func() {
		disable("dave", false)
		disable("dave", true)
	})
	stop := func(user string) {
		must(c.Engineer.Identities().Stop(ctx, &hizov1.StopIdentityRequest{Principal: "user/" + user}))
		disable(user, true)
	}
	erin := c.User("erin", "SecurityEngineer")
	ends("the user was stopped", passkeyLink(t, erin, "carol"), func() { stop("carol") })
	ends("the maker was stopped", passkeyLink(t, erin, "carol"), func() { stop("erin") })
	ends("the user's tokens were revoked", passkeyLink(t, c.Engineer, "carol"), func() {
		must(c.Engineer.Identities().RevokeTokens(ctx, &hizov1.RevokeTokensRequest{Principal: "user/carol"}))
	})
	ends("the maker has lost the role", passkeyLink(t, c.User("fred", "SecurityEngineer"), "carol"), func() {
		must(c.Engineer.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: "fred"}))
	})
	ends("a day", passkeyLink(t, c.Engineer, "carol"), func() { clock.Advance(24 * time.Hour) })
}

func TestLinkByKeyHolders(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, KeyHolders: 3, Threshold: 2}})
	code, alice := auth.NewToken(auth.LinkCode), webLogin(c, "alice")
	approve := func(share int, user string) error {
		text, err := c.Shares[share].Text()
		endsWith(t, "share", err, "")
		hash := code.Hash()
		_, err = c.Client().Cluster().ApproveAccess(t.Context(), &hizov1.ApproveAccessRequest{
			CodeHash: hash[:], Share: text, LinkFor: user,
		})
		return err
	}
	endsWith(t, "first", approve(0, "alice"), "")
	endsWith(t, "first again", approve(0, "alice"), "")
	endsWith(t, "an approval of something else", approve(2, ""), "")
	endsWith(t, "below the threshold", webEnroll(code.Reveal())(alice), "used up")
	endsWith(t, "second", approve(1, "alice"), "")
	alice.enroll(code.Reveal())
	found, err := c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{
		Action: "link.create", Resource: "user/alice",
	})
	if len(found.GetRecords()) != 1 || !strings.HasSuffix(found.GetRecords()[0].GetDetail(), "by key holders 1, 2") {
		t.Error(found, err)
	}
	c.User("bob", "SecurityEngineer")
	code = auth.NewToken(auth.LinkCode)
	endsWith(t, "beside another engineer", approve(0, "alice"), "bob can create this link")
}
