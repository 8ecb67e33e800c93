package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// longLoginFixture returns a fixture in which the workload train has the three-hour token "t", from
// a login with a secret ID.
func longLoginFixture(t *testing.T) *fixture {
	w := emptyFixture(t)
	w.ok(w.Genesis(), w.Enroll("alice", "a"), w.Vault("ml"), w.Put("ml", "db", 1))
	w.ok(w.LeaseRole("ml", "db", "rev1", "db1"), w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}),
		w.do(&fsm.SecretIDPut{
			SecretID: fsm.SecretID{Hash: fsmtest.HashOf("id"), Workload: "ml/train", Expires: w.Now() + 3*hour},
		}),
		w.bySecretID("t", "client", false))
	return w
}

func (w *fixture) bySecretID(token, client string, again bool) fsm.Command {
	return w.do(&fsm.Login{
		Token: w.Token("workload/ml/train", token), SecretID: fsmtest.HashOf("id"), ClientKey: []byte(client),
		ReplaceToken: again,
	})
}

func (w *fixture) withToken(body fsm.Body) fsm.Command {
	c := w.Command("workload/ml/train", "lease", "ml/db", body)
	c.Reads = w.reads(fsm.ObjToken(fsmtest.HashOf("t")))
	return c
}

// heldLease obtains a four-hour lease with the token "t".
func (w *fixture) heldLease() *fsm.LeaseRenew {
	l := w.newLease("held")
	l.Expires, l.MaxExpires = w.Now()+3*hour, w.Now()+4*hour
	w.ok(w.Lease(l), w.withToken(&fsm.LeaseActivate{ID: l.ID}))
	return &fsm.LeaseRenew{ID: l.ID, Expires: l.MaxExpires}
}

func TestExpiredTokenKeepsOnlyItsLeases(t *testing.T) {
	w := longLoginFixture(t)
	renew := w.heldLease()
	w.later(2*hour + 1)
	w.want(fsm.CodeOK, w.withToken(renew))
	later := w.active("later")
	read := w.Read("workload/ml/train", fsm.Ref{Vault: "ml", Path: "db"}).Body
	for _, body := range []fsm.Body{
		nil, read, &fsm.LeaseCreate{Lease: w.newLease("new")}, &fsm.LeaseRenew{ID: later.ID, Expires: later.Expires},
		&fsm.LeaseRevoke{ID: later.ID},
		&fsm.LeaseRevoke{Of: fsm.LeasesOfRole, Name: "ml/db"}, &fsm.TokenRevoke{Principal: "workload/ml/train"},
		&fsm.LeaseRevoke{Of: fsm.LeasesOfLogin, Name: fsm.LoginScope(w.Token("workload/ml/train", "other"))},
	} {
		// Apply two commands with the same read set in one Raft entry. The first is allowed with
		// the expired token. The command under test comes second, and must not reuse the cached
		// result of the first command's token check.
		rejection := w.withToken(nil)
		rejection.Audits[0].Decision, rejection.Request, rejection.Fingerprint = fsm.Denied, [16]byte{}, nil
		if got := w.apply(rejection, w.withToken(body)); got[0].Code != fsm.CodeOK || got[1].Code != fsm.CodeExpired {
			t.Errorf("%T: %+v", body, got)
		}
	}
	w.later(3 * hour)
	if _, ok := w.s.Token(fsmtest.HashOf("t")); ok {
		t.Error("the token stayed after its lease's maximum")
	}
}

func TestRevocationEndsLongLogins(t *testing.T) {
	for _, revocation := range []fsm.Body{
		&fsm.TokenRevoke{Hash: fsmtest.HashOf("t")}, &fsm.TokenRevoke{Principal: "workload/ml/train"},
		&fsm.CredentialRevoke{SecretID: fsmtest.HashOf("id")},
		&fsm.PrincipalDisable{Principal: "workload/ml/train", Disabled: true},
	} {
		for _, age := range []int64{0, hour} {
			w := longLoginFixture(t)
			renew := w.heldLease()
			w.later(age)
			got := w.apply(w.do(revocation), w.withToken(renew), w.bySecretID("u", "client", true))
			if got[0].Code != fsm.CodeOK || got[1].Code != fsm.CodeSuperseded || got[2].Code == fsm.CodeOK {
				t.Errorf("%+v after %d ms: %+v", revocation, age, got)
			}
		}
	}
}

func TestLoginAgainEndsWithTheSecretID(t *testing.T) {
	w := longLoginFixture(t)
	renew := w.heldLease()
	w.want(fsm.CodeUsed, w.bySecretID("stolen", "thief", true))
	for token := "t"; len(token) < 4; token += "t" {
		w.later(hour - 1000)
		w.want(fsm.CodeOK, w.bySecretID(token+"t", "client", true))
		if _, ok := w.s.Token(fsmtest.HashOf(token)); ok ||
			w.s.LeasesUntil(fsmtest.HashOf(token+"t")) != renew.Expires {
			t.Error("the new token has not taken the place of the old one")
		}
	}
	w.later(3000)
	w.want(fsm.CodeExpired, w.bySecretID("late", "client", true))
}
