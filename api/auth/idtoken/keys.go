// Package idtoken signs the OpenID Connect ID tokens with which jobs authenticate to cloud
// providers, and rotates the signing keys.
//
//	unpublished ── Published ──▶ waiting ── Notice ──▶ signing ── the next key signs ──▶ retired ── Notice ──▶ dropped
//
// Verifiers read the keys from static files, which the cluster can't update. A rotation therefore
// advances when a key is published, not on a timer. If publishing stops, the key that verifiers
// already know keeps signing.
package idtoken

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"slices"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// The key rotation schedule.
const (
	Notice = 24 * time.Hour      // how long a key is published before it starts signing, and after it stops
	Period = 30 * 24 * time.Hour // the next key is due when a key has signed for this long
)

// Keys are the keys of the provider, oldest first. There is at least one. All times are Unix
// milliseconds.
type Keys []fsm.IDKey

// NewKey generates an RSA key, because RS256 is the only algorithm that OpenID Connect requires
// (Discovery 1.0, section 3). The private key is encrypted with the given generation of the audit
// key, which is rotated together with the root key.
func NewKey(ring *keyring.Keyring, generation uint32) (fsm.IDKey, error) {
	pair, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return fsm.IDKey{}, err
	}
	id, err := (&jose.JSONWebKey{Key: &pair.PublicKey}).Thumbprint(crypto.SHA256)
	if err != nil {
		return fsm.IDKey{}, err
	}
	k := fsm.IDKey{
		ID: base64.RawURLEncoding.EncodeToString(id), Public: x509.MarshalPKCS1PublicKey(&pair.PublicKey),
		Generation: generation,
	}
	der := x509.MarshalPKCS1PrivateKey(pair)
	defer clear(der)
	k.Private, err = ring.Seal(keyring.Audit, generation, der, keyAAD(k))
	return k, err
}

func keyAAD(k fsm.IDKey) []byte { return []byte("hizo/id-token/key/v1/" + k.ID) }

// Signing returns the index of the signing key, or -1 if none is published. The oldest key signs
// even before its SignsFrom, because cluster time can be corrected backwards.
func (keys Keys) Signing(now int64) int {
	for i, k := range slices.Backward(keys) {
		if k.SignsFrom != 0 && (k.SignsFrom <= now || i == 0) {
			return i
		}
	}
	return -1
}

// State returns the state of the key at index i: "unpublished", "waiting", "signing" or "retired".
func (keys Keys) State(i int, now int64) string {
	switch signing := keys.Signing(now); {
	case keys[i].SignsFrom == 0:
		return "unpublished"
	case i > signing:
		return "waiting"
	case i == signing:
		return "signing"
	}
	return "retired"
}

// Due reports whether the newest key has signed for Period, so that a new key should be generated.
func (keys Keys) Due(now int64) bool { return hasSigned(keys[len(keys)-1], Period, now) }

// Needed returns the keys that must still be published: all except those that were retired at least
// Notice ago.
func (keys Keys) Needed(now int64) Keys {
	for len(keys) > 1 && hasSigned(keys[1], Notice, now) {
		keys = keys[1:]
	}
	return keys
}

func hasSigned(k fsm.IDKey, d time.Duration, now int64) bool {
	return k.SignsFrom != 0 && now >= k.SignsFrom+d.Milliseconds()
}

// Published records that verifiers can read the keys with these IDs. The first key starts signing
// at once, because there is no other; later keys wait for Notice.
func (keys Keys) Published(ids []string, now int64) {
	for i := range keys {
		if k := &keys[i]; k.SignsFrom == 0 && slices.Contains(ids, k.ID) {
			if k.SignsFrom = now; i > 0 {
				k.SignsFrom += Notice.Milliseconds()
			}
		}
	}
}
