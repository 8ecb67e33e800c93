package fsm

import "encoding/binary"

// Names of the keys that the cluster rotates on a schedule or on demand. Users type them, and they
// appear in audit records. The key of a single vault is "vault/NAME".
const (
	KeyRoot           = "root"
	KeyNodeShares     = "node-shares"
	KeyOperatorShares = "operator-shares"
	KeyCertificates   = "certificates" // that nodes present to clients
	KeyVaults         = "vaults"       // the keys of all vaults
)

// KeyRotation holds the schedule and the state of a key rotation. It has no MAC because it grants
// nothing: editing it on a disk can only make the rotation happen too often or too late.
type KeyRotation struct {
	Name    string
	Every   int64 // ms; without Every and Cron the keys are rotated only on demand
	Cron    string
	Zone    string
	Window  string
	Next    int64 // when the schedule is due next, in ms; 0: never
	Due     int64 // when the running rotation began, in ms; 0: none is running
	Last    int64 // when the last rotation finished, in ms
	Changed uint64
}

func (o *KeyRotation) changed() uint64 { return o.Changed }

// KeySchedule sets a schedule. Without Every and Cron it removes one. The proposer computes Next.
type KeySchedule struct {
	Name   string
	Every  int64
	Cron   string
	Zone   string
	Window string
	Next   int64
}

// KeyRotationBegin requests a key rotation. With Done, it finishes a rotation that no other command
// finishes.
type KeyRotationBegin struct {
	Name string
	Next int64 // when the schedule is due next; 0: unchanged
	Skip bool  // the schedule was due, and the keys can't be rotated now: change Next only
	Done bool
}

// RootKeyRotate activates a new root key. Keys must hold every key generation of the state, encrypted
// under the new root key, otherwise the result is CodeSuperseded. It may hold the next generations
// too, which become current. It may leave out old generations of vaults' keys that wrap nothing,
// which are then removed.
//
// With Deal != 0 the command also commits that open deal, which must be of the new root key.
// Without a deal no nodes hold shares from then on.
type RootKeyRotate struct {
	Deal           uint64
	Provers        []string
	RootGeneration uint32 // must be the next one
	RootID         []byte
	OperatorRoot   []byte
	Keys           []WrappedKey
	MAC            []byte // of Cluster as it will be
}

// KeyRewrap moves data keys of a vault to the newest generation of its key. The encrypted values
// don't change.
type KeyRewrap struct {
	Vault      string
	Generation uint32
	Items      []RewrappedKey
}

// RewrappedKey is the data key of one version, which was wrapped by the generation From.
type RewrappedKey struct {
	Path       string
	Version    uint32
	From       uint32
	WrappedKey []byte
}

// KeyRetire removes a generation of a vault's key that wraps no data key any more.
type KeyRetire struct {
	Purpose    string
	Generation uint32
}

// ObjKeyRotation returns the key "keyrotation/NAME" of a KeyRotation.
func ObjKeyRotation(name string) string { return "keyrotation/" + name }

// KeyRotation returns the schedule and the state of a key rotation.
func (s *Store) KeyRotation(name string) (KeyRotation, bool) {
	return read[KeyRotation](s, ObjKeyRotation(name))
}

// KeyRotations lists, by name, all keys that have a schedule or were rotated.
func (s *Store) KeyRotations() []KeyRotation { return list[KeyRotation](s, ObjKeyRotation("")) }

// StaleData is a version whose data key is wrapped by an older generation of its vault's key.
type StaleData struct {
	Path    string
	Version uint32
	Data    EncryptedValue // without the value's ciphertext
}

// StaleData lists at most limit versions of a vault whose data keys are wrapped by a generation
// below the given one. Pass last as behind to get the next page; an empty last means that there are
// no more.
func (s *Store) StaleData(vault string, below uint32, behind string, limit int) (list []StaleData, last string) {
	prefix := prefixData + vault + "/"
	from := prefix
	if behind != "" {
		from = behind + "\x00"
	}
	for name, o := range s.scan(prefix, from) {
		data := *o.(*EncryptedValue)
		if data.Generation >= below {
			continue
		}
		data.Ciphertext = nil
		end := len(name) - 4 // PATH NUL VERSION
		list = append(list, StaleData{
			Path: name[len(prefix) : end-1], Version: binary.BigEndian.Uint32([]byte(name[end:])), Data: data,
		})
		if len(list) == limit {
			return list, name
		}
	}
	return list, ""
}
