// Package idtoken signs the tokens by which jobs prove their identity to clouds, and rotates the keys that sign them.
//
//	unpublished ── Published ──▶ waiting ── Notice ──▶ signing ── the next key signs ──▶ retired ── Notice ──▶ dropped
//
// Verifiers read static files, which the cluster can't update. So publishing moves a rotation on, and no timer does. If the publisher
// stops at any point, the key that verifiers know goes on signing.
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

// The schedule of keys.
const (
	Notice = 24 * time.Hour      // a key is published for this long before it signs, and after it has signed
	Period = 30 * 24 * time.Hour // the next key is due when a key has signed for this long
)

// Keys are the keys of the provider, oldest first. There is at least one. All times are Unix milliseconds.
type Keys []fsm.IDKey

// NewKey makes an RSA key, because RS256 is the one algorithm that OpenID Connect requires (Discovery 1.0, section 3). It is encrypted
// under this generation of the audit key, which is renewed together with the root key.
func NewKey(ring *keyring.Keyring, generation uint32) (fsm.IDKey, error) {
	pair, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return fsm.IDKey{}, err
	}
	id, err := (&jose.JSONWebKey{Key: &pair.PublicKey}).Thumbprint(crypto.SHA256)
	if err != nil {
		return fsm.IDKey{}, err
	}
	k := fsm.IDKey{ID: base64.RawURLEncoding.EncodeToString(id), Public: x509.MarshalPKCS1PublicKey(&pair.PublicKey), Generation: generation}
	der := x509.MarshalPKCS1PrivateKey(pair)
	defer clear(der)
	k.Private, err = ring.Seal(keyring.Audit, generation, der, keyAAD(k))
	return k, err
}

func keyAAD(k fsm.IDKey) []byte { return []byte("hizo/id-token/key/v1/" + k.ID) }

// Signing returns the position of the key that signs, or -1 if none is published. The oldest key also signs before its time, because
// cluster time can be corrected backwards.
func (keys Keys) Signing(now int64) int {
	for i, k := range slices.Backward(keys) {
		if k.SignsFrom != 0 && (k.SignsFrom <= now || i == 0) {
			return i
		}
	}
	return -1
}

// State names the state of the key at a position, as in the package comment.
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

// Due reports whether it is time for the next key.
func (keys Keys) Due(now int64) bool { return hasSigned(keys[len(keys)-1], Period, now) }

// Needed returns the keys without those that have been retired for Notice.
func (keys Keys) Needed(now int64) Keys {
	for len(keys) > 1 && hasSigned(keys[1], Notice, now) {
		keys = keys[1:]
	}
	return keys
}

func hasSigned(k fsm.IDKey, d time.Duration, now int64) bool {
	return k.SignsFrom != 0 && now >= k.SignsFrom+d.Milliseconds()
}

// Published notes that verifiers can read the keys with these ids. A first key does not wait, because no other could sign meanwhile.
func (keys Keys) Published(ids []string, now int64) {
	for i := range keys {
		if k := &keys[i]; k.SignsFrom == 0 && slices.Contains(ids, k.ID) {
			if k.SignsFrom = now; i > 0 {
				k.SignsFrom += Notice.Milliseconds()
			}
		}
	}
}
