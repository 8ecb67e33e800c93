// Package idtoken signs the OpenID Connect ID tokens with which jobs authenticate to cloud
// providers, and rotates the signing keys.
//
//	unpublished ── Published ──▶ waiting ── Notice ──▶ signing ── the next key signs ──▶ retired ── Notice ──▶ dropped
//
// Token verifiers read the public keys from static files, which the cluster cannot update itself. A
// key rotation therefore waits until the new key is reported as published. Until then, the cluster
// keeps signing with the old key.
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
	// Notice is how long a key must be published before it first signs, and how long it must stay
	// published after it last signs.
	Notice = 24 * time.Hour
	Period = 30 * 24 * time.Hour // how long a key signs before a new key should be generated
)

// Keys are the cluster's keys for signing ID tokens, oldest first. There is at least one. All times
// are Unix milliseconds.
type Keys []fsm.IDKey

// NewKey generates an RSA signing key. It uses RSA because RS256 is the only algorithm that OpenID
// Connect Discovery 1.0, section 3, requires. The private key is encrypted with the cluster's audit
// key. The `generation` argument selects the version of the audit key.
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

// Signing returns the index of the key that signs at the given time, or -1 if no key is published.
// The oldest key may sign even before its SignsFrom time, so that signing still works if the
// cluster's clock is set back.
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

// Needed returns the keys that verifiers must still be able to fetch. It omits keys that have been
// retired for at least the Notice period.
func (keys Keys) Needed(now int64) Keys {
	for len(keys) > 1 && hasSigned(keys[1], Notice, now) {
		keys = keys[1:]
	}
	return keys
}

func hasSigned(k fsm.IDKey, d time.Duration, now int64) bool {
	return k.SignsFrom != 0 && now >= k.SignsFrom+d.Milliseconds()
}

// Published marks the keys with the given IDs as available to token verifiers, and sets when each
// starts signing. The cluster's first key starts at once, because no other key exists. Later keys
// start after the Notice period.
func (keys Keys) Published(ids []string, now int64) {
	for i := range keys {
		if k := &keys[i]; k.SignsFrom == 0 && slices.Contains(ids, k.ID) {
			if k.SignsFrom = now; i > 0 {
				k.SignsFrom += Notice.Milliseconds()
			}
		}
	}
}
