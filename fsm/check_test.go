package fsm

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm/internal/db"
)

// Verify finds each kind of damage.
func TestVerifyFindsDamage(t *testing.T) {
	for name, c := range map[string]struct {
		key     string
		object  object // replacement value; nil deletes the key
		problem string
	}{
		"hash":    {"hash/" + string(be64(1)), &marker{}, "hash/1"},
		"leaf":    {"leaf/" + string(be64(1)), nil, "leaves"},
		"version": {objVersion("ml", "p", 1), nil, "lacks version"},
		"data":    {objData("ml", "p", 1), nil, "ciphertext is there"},
		"head": {
			ObjSecret("ml", "p"), &Secret{Vault: "ml", Path: "p", Current: 1, Oldest: 1, Next: 3}, "secret",
		},
		"key":            {objKeyGen("vault/ml", 1), nil, "is missing"},
		"holder":         {objHolder("Auditor", "user/x"), &marker{}, "belongs to no object"},
		"role's vault":   {prefixRoleVault + "user/x\x00ml", &marker{}, "belongs to no object"},
		"share":          {prefixSharedWith + "a/b/vault/", &marker{}, "belongs to no object"},
		"runner":         {prefixMayRun + "user/x\x00ml/p", &marker{}, "belongs to no object"},
		"expiry":         {objExpiry(5, "token/00"), &marker{}, "belongs to no object"},
		"token":          {"token/00", &storedToken{Token: Token{Principal: "user/none"}}, "disabled"},
		"no expiry":      {"assertion/00", &assertion{Expires: 5}, "is missing"},
		"later than P":   {ObjPolicies, &changeMark{Changed: 99}, "after the last entry"},
		"request":        {prefixRequest + strings.Repeat("x", 16) + "user/x", &request{}, "remembered"},
		"event":          {objEvent(1, 0), nil, "are counted"},
		"event's key":    {objEvent(1, 0), &Event{Index: 1, Ordinal: 3, Kind: EventPut}, "out of place"},
		"other in cache": {ObjVault("ml"), &Vault{Name: "ml", Generation: 1, Created: 7}, "in the cache"},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := Open(Options{Dir: "state", FS: vfs.NewMem()})
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			e := Entry{Time: 1}
			for _, body := range []Body{
				&Genesis{Cluster: Cluster{ID: [16]byte{1}}, Member: Member{ID: "n", Key: []byte("k")}},
				&VaultCreate{Vault: Vault{Name: "ml", Generation: 1}, Key: WrappedKey{
					Purpose: "vault/ml", Generation: 1, Ciphertext: []byte("k"),
				}},
				&SecretPut{Vault: "ml", Path: "p", Version: 1, CAS: -1, Data: EncryptedValue{
					Generation: 1, WrappedKey: []byte("k"), Ciphertext: []byte("c"),
				}},
			} {
				e.Records = append(e.Records, EncodeCommand(Command{
					Principal: "user/a", Body: body, Audits: []Audit{{Action: "x", Decision: Allowed}},
				}))
			}
			s.Apply(&raft.Log{Index: 1, Term: 1, Data: EncodeEntry(e)})
			if err := s.Verify(); err != nil {
				t.Fatal(err)
			}
			if c.object == nil {
				err = db.Pebble(s.db).Delete([]byte(c.key), pebble.NoSync)
			} else {
				err = db.Pebble(s.db).Set([]byte(c.key), encodeObject(c.object), pebble.NoSync)
			}
			if err != nil {
				t.Fatal(err)
			}
			if err := s.Verify(); err == nil || !strings.Contains(err.Error(), c.problem) {
				t.Errorf("%v", err)
			}
		})
	}
}
