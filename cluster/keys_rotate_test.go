package cluster_test

import (
	"testing"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// A failed rotation does not block others. Rewrapping continues despite a damaged data key in
// another vault, and despite a schedule that cannot be evaluated.
func TestKeyRotationTaskContinues(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 1})
	n := c.Leader()
	allowed := func(body fsm.Body) {
		t.Helper()
		c.Must(fsm.Command{
			Principal: "user/test", Body: body,
			Audits: []fsm.Audit{{Action: "test", Resource: "test", Decision: fsm.Allowed}},
		})
	}
	rotate := func(vault string) {
		t.Helper()
		body, err := n.Keys().VaultKeyBody(vault)
		if err != nil {
			t.Fatal(err)
		}
		allowed(&body)
	}
	c.Must(vault(t, n, "damaged", 1))
	c.Must(vault(t, n, "sound", 2))
	ring, err := n.Keyring()
	if err != nil {
		t.Fatal(err)
	}
	value, err := envelope.SealValue(ring, envelope.Bind{Cluster: c.ID, Vault: "sound", Path: "a", Version: 1}, 1,
		map[string]secret.Bytes{"value": secret.Copy([]byte("x"))})
	if err != nil {
		t.Fatal(err)
	}
	allowed(&fsm.SecretPut{Vault: "sound", Path: "a", Version: 1, CAS: -1, Data: fsm.EncryptedValue(value)})
	value.WrappedKey = append([]byte(nil), value.WrappedKey...)
	value.WrappedKey[len(value.WrappedKey)-1] ^= 1
	allowed(&fsm.SecretPut{Vault: "damaged", Path: "a", Version: 1, CAS: -1, Data: fsm.EncryptedValue(value)})

	moved := func(generation uint32) func() bool {
		return func() bool {
			k, ok := n.Store().Key("vault/sound", generation)
			return ok && k.Live == 1
		}
	}
	rotate("damaged")
	rotate("sound")
	c.Await("the data keys of the other vault to move", moved(2))
	if k, ok := n.Store().Key("vault/damaged", 1); !ok || k.Live != 1 {
		t.Errorf("the generation of a damaged data key: %+v, %v", k, ok)
	}

	allowed(&fsm.KeySchedule{Name: fsm.KeyCertificates, Cron: "never", Next: 1})
	rotate("sound")
	c.Await("the data keys to move in spite of a schedule that can't be reckoned", moved(3))
}
