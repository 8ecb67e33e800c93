package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

func TestPurgeWaitsForAllThatCompareVersions(t *testing.T) {
	w := longLoginFixture(t)
	purge := func(vault, path string) fsm.Command { return w.do(&fsm.SecretPurge{Vault: vault, Path: path}) }
	w.ok(w.Put("ml", "a", 1), w.Put("ml", "a", 2))
	w.ok(w.do(&fsm.RotationSet{Rotation: fsm.Rotation{Vault: "ml", Path: "a", Target: "generated", Every: 24 * hour}}))
	w.want(fsm.CodeConflict, purge("ml", "a"))
	w.ok(w.do(&fsm.RotationDelete{Vault: "ml", Path: "a"}))
	w.ok(w.do(&fsm.ConsumerPut{ID: "job", TTL: 60_000, Uses: []fsm.Use{{Vault: "ml", Path: "a", Version: 2}}}))
	w.want(fsm.CodeConflict, purge("ml", "a"))
	w.later(hour)
	w.ok(purge("ml", "a"))
	fsmtest.Check(t, w.s)
	w.ok(w.Put("ml", "a", 1))
	if left := w.s.Consumers("ml", "a"); len(left) > 0 {
		t.Errorf("the new secret has the consumers %v", left)
	}

	role := w.LeaseRole("ml", "other", "rev2", "db1")
	put := role.Body.(*fsm.LeaseRolePut)
	put.Role.AdminPath = "a"
	w.ok(role)
	w.want(fsm.CodeConflict, purge("ml", "a"))
}

func TestPutOnceIsRecognizedForAWhile(t *testing.T) {
	w := longLoginFixture(t)
	put := func(principal string) fsm.Command {
		c := w.Command(principal, "put", "ml/a", &fsm.SecretPutOnce{
			Vault: "ml", Path: "a", Version: 1, Data: fsmtest.Sealed("ml", "a", 1),
		})
		c.Fingerprint = []byte("equal")
		return c
	}
	w.ok(put("user/alice"))
	if got := w.want(fsm.CodeOK, put("user/alice")); !got.Duplicate || got.Version != 1 {
		t.Errorf("the repeat gives %+v", got)
	}
	w.want(fsm.CodeConflict, put("user/bob"))
	w.later(fsm.PutOnceWindow.Milliseconds())
	w.want(fsm.CodeConflict, put("user/alice"))
}

func TestRetriedLoginTakesOneUse(t *testing.T) {
	w := longLoginFixture(t)
	id := w.do(&fsm.SecretIDPut{
		SecretID: fsm.SecretID{Hash: fsmtest.HashOf("two"), Workload: "ml/train", Expires: w.Now() + hour, Uses: 2},
	})
	w.ok(id)
	login := func(token string) *fsm.Login {
		return &fsm.Login{
			Token: w.Token("workload/ml/train", token), SecretID: fsmtest.HashOf("two"), ClientKey: []byte("k"),
		}
	}
	for _, token := range []string{"first", "second"} {
		c := w.do(login(token))
		w.ok(c)
		c.Body = login(token + " again")
		w.ok(c)
		if _, valid := w.s.Token(fsmtest.HashOf(token)); valid {
			t.Errorf("the retry has left the token %q valid", token)
		}
	}
	w.want(fsm.CodeUsed, w.do(login("third")))
}

func TestDestroyLeavesNoFingerprintOfTheValue(t *testing.T) {
	w := longLoginFixture(t)
	put := w.do(&fsm.SecretPutOnce{Vault: "ml", Path: "a", Version: 1, Data: fsmtest.Sealed("ml", "a", 1)})
	put.Fingerprint = []byte("of the value")
	w.ok(put)
	before := w.s.VersionFingerprint("ml", "a", 1)
	w.ok(w.do(&fsm.SecretDestroy{Vault: "ml", Path: "a", Versions: []uint32{1}}))
	if after := w.s.VersionFingerprint("ml", "a", 1); len(before) == 0 || len(after) > 0 {
		t.Errorf("the fingerprint was %q, and is %q", before, after)
	}
}
