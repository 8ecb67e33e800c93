package fsm_test

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// federated returns a fixture with the issuer ci, and a claim binding that maps the repository
// org/ml/b to the workload train.
func federated(t *testing.T, change func(*fsm.Issuer)) *fixture {
	t.Helper()
	w := newFixture(t)
	issuer := fsmtest.Issuer("ci")
	if change != nil {
		change(&issuer)
	}
	w.ok(
		w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}),
		w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/eval"}}),
		w.do(&fsm.IssuerPut{Issuer: issuer}),
		w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/b", "ci", "ml/train")}),
	)
	return w
}

// body returns a copy of a Login command's body.
func body(c fsm.Command) *fsm.Login {
	b := *c.Body.(*fsm.Login)
	return &b
}

func TestFederatedLogin(t *testing.T) {
	w := federated(t, nil)
	// A reusable assertion can log in twice.
	w.ok(w.Federated(w.s, "ml/b", "one", "jwt"), w.Federated(w.s, "ml/b", "two", "jwt"))
	token, ok := w.s.Token(fsmtest.HashOf("one"))
	if !ok || token.Principal != "workload/ml/train" || len(token.Claims) != 1 || token.Claims[0].Value != "org/ml/b" {
		t.Fatalf("token %+v, %t", token, ok)
	}
	for name, spoil := range map[string]func(*fsm.Token){
		"another workload":          func(t *fsm.Token) { t.Principal = "workload/ml/eval" },
		"no issuer":                 func(t *fsm.Token) { t.Issuer = "" },
		"another issuer":            func(t *fsm.Token) { t.Issuer = "other" },
		"another binding":           func(t *fsm.Token) { t.Binding = "ml/other" },
		"no binding":                func(t *fsm.Token) { t.Binding = "" },
		"a former issuer's time":    func(t *fsm.Token) { t.IssuerEpoch-- },
		"a former binding's time":   func(t *fsm.Token) { t.BindingEpoch-- },
		"longer than the binding's": func(t *fsm.Token) { t.MaxExpires++ },
		"too many claims":           func(t *fsm.Token) { t.Claims = make([]fsm.Claim, fsm.MaxTokenClaims+1) },
	} {
		c := w.Federated(w.s, "ml/b", "bad", "jwt")
		b := body(c)
		b.Token.MaxExpires = w.Now() + 2*hour
		spoil(&b.Token)
		c.Body = b
		if got := w.apply(c); got[0].Code == fsm.CodeOK {
			t.Errorf("%s: logged in", name)
		}
	}
}

// Deleting or recreating an issuer or a claim binding revokes its tokens, even within the same
// entry.
func TestFederatedLoginEndsWithItsIssuerOrBinding(t *testing.T) {
	for name, end := range map[string]func(w *fixture) []fsm.Command{
		"binding deleted": func(w *fixture) []fsm.Command {
			return []fsm.Command{w.do(&fsm.ClaimBindingDelete{Name: "ml/b"})}
		},
		"binding made again": func(w *fixture) []fsm.Command {
			return []fsm.Command{
				w.do(&fsm.ClaimBindingDelete{Name: "ml/b"}),
				w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/b", "ci", "ml/train")}),
			}
		},
		"binding of another workload": func(w *fixture) []fsm.Command {
			return []fsm.Command{w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/b", "ci", "ml/eval")})}
		},
		"issuer deleted": func(w *fixture) []fsm.Command {
			return []fsm.Command{w.do(&fsm.IssuerDelete{Name: "ci"})}
		},
		"issuer made again": func(w *fixture) []fsm.Command {
			return []fsm.Command{
				w.do(&fsm.IssuerDelete{Name: "ci"}),
				w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer("ci")}),
			}
		},
		"logins ended": func(w *fixture) []fsm.Command {
			return []fsm.Command{w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer("ci"), RevokeTokens: true})}
		},
		"workload disabled": func(w *fixture) []fsm.Command {
			return []fsm.Command{w.do(&fsm.PrincipalDisable{Principal: "workload/ml/train", Disabled: true})}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := federated(t, nil)
			w.ok(w.Federated(w.s, "ml/b", "one", "jwt"))
			object := fsm.ObjToken(fsmtest.HashOf("one"))
			read := w.Read("workload/ml/train", fsm.Ref{Vault: "ml", Path: "db"})
			read.Reads = w.reads(object)
			w.want(fsm.CodeOK, read)
			results := w.apply(append(end(w), read)...)
			if got := results[len(results)-1].Code; got != fsm.CodeSuperseded {
				t.Errorf("a read of the same entry: %v", got)
			}
			if _, ok := w.s.Token(fsmtest.HashOf("one")); ok || w.s.Index(object) != 0 {
				t.Error("the token lives")
			}
			w.want(fsm.CodeNotFound, w.do(&fsm.TokenRenew{Hash: fsmtest.HashOf("one"), Expires: w.Now() + hour}))
		})
	}
}

// Apply does not revoke tokens when an issuer's keys or a claim binding's conditions change.
// Instead, the node that handles a request checks the token's claims again.
func TestFederatedLoginOutlivesChanges(t *testing.T) {
	w := federated(t, nil)
	w.ok(w.Federated(w.s, "ml/b", "one", "jwt"))
	issuer, binding := fsmtest.Issuer("ci"), fsmtest.Binding("ml/b", "ci", "ml/train")
	issuer.Keys, binding.Carry = []byte("{}"), []string{"ref"}
	w.ok(w.do(&fsm.IssuerPut{Issuer: issuer}), w.do(&fsm.ClaimBindingPut{Binding: binding}))
	if _, ok := w.s.Token(fsmtest.HashOf("one")); !ok {
		t.Error("the token is gone")
	}
}

func TestAssertionLogsInOnce(t *testing.T) {
	w := federated(t, func(i *fsm.Issuer) { i.Once = true })
	first := w.Federated(w.s, "ml/b", "one", "jwt")
	w.ok(first)
	w.want(fsm.CodeUsed, w.Federated(w.s, "ml/b", "two", "jwt"))
	w.ok(w.Federated(w.s, "ml/b", "three", "another"))

	// The response to a login was lost. The retry gets another token, and the first one is revoked.
	retry := w.Federated(w.s, "ml/b", "four", "jwt")
	retry.Request, retry.Fingerprint = first.Request, first.Fingerprint
	if got := w.apply(retry); got[0].Code != fsm.CodeOK || !got[0].Duplicate {
		t.Fatalf("retry: %+v", got[0])
	}
	if _, ok := w.s.Token(fsmtest.HashOf("one")); ok {
		t.Error("the first token lives")
	}
	stolen := retry
	b := body(stolen)
	b.ClientKey, b.Token.Hash = []byte("another"), fsmtest.HashOf("five")
	stolen.Body = b
	w.want(fsm.CodeUsed, stolen)

	// An expired assertion is rejected as expired, and the record of its use is deleted.
	late := w.Federated(w.s, "ml/b", "six", "jwt")
	b = body(late)
	b.AssertionExpires = w.Now()
	late.Body = b
	w.want(fsm.CodeExpired, late)
	w.later(600_001)
	// The state machine has deleted its record of the assertion's use, so it accepts this replay.
	// In production, the proposing node would reject the assertion, because its exp claim has
	// passed.
	w.ok(w.Federated(w.s, "ml/b", "seven", "jwt"))
}

func TestIssuersAndBindings(t *testing.T) {
	w := federated(t, nil)
	other := fsmtest.Issuer("other")
	other.URL = fsmtest.Issuer("ci").URL
	w.want(fsm.CodeExists, w.do(&fsm.IssuerPut{Issuer: other}))
	w.want(fsm.CodeNotFound, w.do(&fsm.IssuerDelete{Name: "other"}))
	w.want(fsm.CodeNotFound, w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/c", "other", "ml/train")}))
	w.want(fsm.CodeNotFound, w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/c", "ci", "ml/nobody")}))
	open := fsmtest.Binding("ml/c", "ci", "ml/train")
	open.Match = nil
	w.want(fsm.CodeInvalid, w.do(&fsm.ClaimBindingPut{Binding: open}))
	w.want(fsm.CodeNotFound, w.do(&fsm.ClaimBindingDelete{Name: "ml/c"}))

	before := w.s.Index(fsm.ObjClaimBindings)
	w.ok(w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/c", "ci", "ml/train")}))
	if w.s.Index(fsm.ObjClaimBindings) == before {
		t.Error("a new binding leaves decisions about the others as they were")
	}
	for n := range fsm.MaxIssuers - 1 {
		w.ok(w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer(fmt.Sprint("more-", n))}))
	}
	w.want(fsm.CodeLimit, w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer("last")}))
	w.ok(w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer("ci")}))
}

// A restore or a disaster recovery loses the newest Raft log entries, which may have recorded the
// use of an assertion. So any assertion that was issued before that event is rejected.
func TestAssertionFromBeforeARestoreIsRejected(t *testing.T) {
	hold := func(t *testing.T, s *fsm.Store, w *fixture, until int64) {
		t.Helper()
		for _, test := range []struct {
			token  string
			issued int64
			want   fsm.Code
		}{
			{"old", until - 60_000, fsm.CodeExpired},
			{"of that moment", until, fsm.CodeExpired},
			{"new", until + 1, fsm.CodeOK},
		} {
			c := w.Federated(s, "ml/b", test.token, "jwt "+test.token)
			b := body(c)
			b.AssertionIssued = test.issued
			c.Body = b
			entry := w.Entry(c)
			entry.Index, entry.Term = s.Position().Index+1, s.Position().Term
			if got := s.Apply(entry).([]fsm.Result)[0]; got.Code != test.want {
				t.Errorf("%s: %+v", test.token, got)
			}
		}
	}
	w := federated(t, func(i *fsm.Issuer) { i.Once = true })
	w.ok(w.Federated(w.s, "ml/b", "before", "jwt"))
	s := restored(t, w.s)
	a := bootstrapParams(s)
	a.Time = s.Time() + 120_000
	a.Cluster.Restored[0].Time = a.Time
	if err := s.BootstrapRestored(a); err != nil {
		t.Fatal(err)
	}
	hold(t, s, w, a.Time)

	w = federated(t, func(i *fsm.Issuer) { i.Once = true })
	w.ok(w.Command("node/n1", "recover", "cluster", &fsm.Recovered{
		ID: [16]byte{9}, Node: "n1", By: "alice", Reason: "fire", At: w.Now() + 30_000, Abandoned: []string{"n3"},
	}))
	hold(t, w.s, w, w.Now()+30_000)
}
