// Package passkeytest simulates a passkey, for tests without a browser.
package passkeytest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"slices"
	"testing"

	"github.com/hizo/hizo/api/auth/passkey"
)

// Key simulates a passkey and its browser. Tests change the fields to produce invalid credentials.
type Key struct {
	ID     []byte
	Signer crypto.Signer
	Origin string
	RPID   string
	Flags  byte
	Framed bool

	t testing.TB
}

// New creates a P-256 passkey for an origin.
func New(t testing.TB, origin string) *Key {
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return &Key{ID: []byte(rand.Text()), Signer: signer, Origin: origin, RPID: passkey.RPID(origin), Flags: 1 | 4, t: t}
}

// Respond returns the credential that a browser would send for these creation or request options,
// as JSON.
func (k *Key) Respond(options string) string {
	k.t.Helper()
	var o struct {
		Challenge string
		User      any
	}
	k.must(nil, json.Unmarshal([]byte(options), &o))
	kind := "webauthn.get"
	if o.User != nil {
		kind = "webauthn.create"
	}
	rpIDHash := sha256.Sum256([]byte(k.RPID))
	r := passkey.Response{
		ClientData: k.must(json.Marshal(map[string]any{
			"type": kind, "challenge": o.Challenge, "origin": k.Origin, "crossOrigin": k.Framed,
		})),
		AuthenticatorData: append(rpIDHash[:], k.Flags, 0, 0, 0, 0),
		PublicKey:         k.must(x509.MarshalPKIXPublicKey(k.Signer.Public())),
	}
	client, hash := sha256.Sum256(r.ClientData), crypto.SHA256
	if _, ok := k.Signer.(ed25519.PrivateKey); ok {
		hash = 0
	}
	r.Signature = k.must(crypto.SignMessage(k.Signer, rand.Reader, slices.Concat(r.AuthenticatorData, client[:]), hash))
	return string(k.must(json.Marshal(passkey.Credential{ID: k.ID, Response: r})))
}

func (k *Key) must(b []byte, err error) []byte {
	k.t.Helper()
	if err != nil {
		k.t.Fatal(err)
	}
	return b
}
