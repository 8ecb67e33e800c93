package fsm

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// A key wraps at most MaxWraps data keys, and version numbers do not overflow. The test sets the
// counters directly, because reaching the limits would take too long.
func TestExhaustion(t *testing.T) {
	s, err := Open(Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	index := uint64(0)
	apply := func(body Body) Code {
		t.Helper()
		index++
		c := Command{Principal: "user/a", Body: body, Audits: []Audit{{Action: "x", Decision: Allowed}}}
		return s.Apply(&raft.Log{
			Index: index, Term: 1, Data: EncodeEntry(Entry{Time: 1, Records: [][]byte{EncodeCommand(c)}}),
		}).([]Result)[0].Code
	}
	change := func(name string, o object) {
		index++
		tx := newTx(s, index, 1)
		tx.put(name, o)
		tx.accept()
		tx.commit()
	}
	put := func(version uint32) Code {
		return apply(&SecretPut{
			Vault: "ml", Path: "p", Version: version, CAS: -1, Data: EncryptedValue{
				Generation: 1, WrappedKey: []byte("k"), Ciphertext: []byte("c"),
			},
		})
	}
	if apply(&Genesis{Cluster: Cluster{ID: [16]byte{1}}, Member: Member{ID: "n", Key: []byte("k")}}) != CodeOK ||
		apply(&VaultCreate{Vault: Vault{Name: "ml", Generation: 1}, Key: WrappedKey{
			Purpose: "vault/ml", Generation: 1, Ciphertext: []byte("k"),
		}}) != CodeOK {
		t.Fatal("setup")
	}
	key, _ := s.Key("vault/ml", 1)
	key.Wraps = MaxWraps - 1
	change(objKeyGen("vault/ml", 1), &key)
	if code := put(1); code != CodeOK {
		t.Errorf("the last wrap came to %d", code)
	}
	if code := put(2); code != CodeKeyExhausted {
		t.Errorf("one more came to %d", code)
	}
	key.Wraps = 0
	change(objKeyGen("vault/ml", 1), &key)
	head, _ := s.Secret("ml", "p")
	head.Next, head.Current, head.Oldest = 1<<32-1, 1<<32-2, 1<<32-2
	change(ObjSecret("ml", "p"), &head)
	if code := put(1<<32 - 1); code != CodeLimit {
		t.Errorf("the version after the last came to %d", code)
	}
}
