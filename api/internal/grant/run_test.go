package grant

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// Secrets without a rotation are read with the cheapest Raft command, which does not record who
// received them. During an upgrade, that command is used for all secrets.
func TestOnlyRotatedSecretsHaveRecipients(t *testing.T) {
	store, err := fsm.Open(fsm.Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	plain := func(path string) bool {
		_, ok := ReleaseBody(store, fsm.Delivery{
			Injection: fsm.Injection{Refs: []fsm.Ref{{Vault: "ml", Path: path}}},
		}).(*fsm.ReadVersions)
		return ok
	}
	var b fsmtest.Builder
	set := &fsm.RotationSet{Rotation: fsm.Rotation{Vault: "ml", Path: "db", Target: "generated", Every: 1000}}
	store.Apply(b.Entry(b.Genesis(), b.Vault("ml"), b.Command("user/alice", "rotation.set", "ml/db", set)))
	if plain("db") || !plain("other") {
		t.Errorf("a plain read with a rotation: %t, without one: %t", plain("db"), plain("other"))
	}
}
