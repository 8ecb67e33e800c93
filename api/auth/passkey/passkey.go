// Package passkey verifies WebAuthn credentials (W3C Web Authentication Level 3), and defines the
// statement that a user signs.
//
// The package does not request attestation, because the one-time registration link already
// establishes who owns a passkey. Signature counters are ignored, because synced passkeys do not
// have them.
package passkey

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"net/url"
)

// Size limits in bytes.
const (
	maxCredential = 16 << 10
	maxID         = 1023 // maximum size of a credential ID (WebAuthn, section 7.1)
)

// The errors of this package never quote their input, so they are safe for audit records.
var (
	errMalformed        = errors.New("the passkey credential is malformed")
	errRequest          = errors.New("the passkey has signed another request")
	errOrigin           = errors.New("the passkey has signed for another origin")
	errUserVerification = errors.New("the passkey has not verified the user by a PIN, a fingerprint or a face")
	errKey              = errors.New("the passkey's key is none of P-256, Ed25519 and RSA with 2048 to 4096 bits")
	errSignature        = errors.New("the passkey's signature is wrong")
)

// Bytes is a byte slice that is encoded in JSON as unpadded base64url.
type Bytes []byte

// MarshalText implements encoding.TextMarshaler.
func (b Bytes) MarshalText() ([]byte, error) { return base64.RawURLEncoding.AppendEncode(nil, b), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bytes) UnmarshalText(text []byte) (err error) {
	*b, err = base64.RawURLEncoding.AppendDecode(nil, text)
	return err
}

// Credential is the subset of PublicKeyCredential.toJSON (WebAuthn, section 5.1) that Hizo uses.
type Credential struct {
	ID       Bytes    `json:"rawId"`
	Response Response `json:"response"`
}

// Response holds the bytes exactly as the browser sent them. Re-encoded JSON would not match the
// signature.
type Response struct {
	ClientData        Bytes `json:"clientDataJSON"`
	AuthenticatorData Bytes `json:"authenticatorData"`
	Signature         Bytes `json:"signature"` // absent when a new passkey is registered
	PublicKey         Bytes `json:"publicKey"` // PKIX public key, sent when a new passkey is registered
}

type clientData struct {
	Type        string `json:"type"`
	Challenge   Bytes  `json:"challenge"`
	Origin      string `json:"origin"`
	CrossOrigin bool   `json:"crossOrigin"`
}

// ParseCredential parses a credential from at most 16 KiB of JSON. It does not verify the
// credential.
func ParseCredential(text string) (a Credential, err error) {
	if len(text) > maxCredential || json.Unmarshal([]byte(text), &a) != nil || len(a.ID) == 0 || len(a.ID) > maxID {
		return Credential{}, errMalformed
	}
	return a, nil
}

// CheckNew verifies a new credential that was created with CreationOptions (WebAuthn, section 7.1).
func (a Credential) CheckNew(origin string, challenge []byte) error {
	if err := a.Response.check("webauthn.create", origin, challenge); err != nil {
		return err
	}
	_, err := verifier(a.Response.PublicKey)
	return err
}

// check performs the verification steps that registration and authentication share (WebAuthn,
// sections 7.1 and 7.2).
func (r Response) check(kind, origin string, challenge []byte) error {
	const presentAndVerified = 1 | 4
	var client clientData
	rpIDHash := sha256.Sum256([]byte(RPID(origin)))
	// The authenticator data starts with the hash of the relying party ID (32 bytes), the flags (1
	// byte) and the signature counter (4 bytes).
	switch data := r.AuthenticatorData; {
	case json.Unmarshal(r.ClientData, &client) != nil || client.Type != kind || len(data) < 37:
		return errMalformed
	case !bytes.Equal(client.Challenge, challenge):
		return errRequest
	case client.Origin != origin || client.CrossOrigin || !bytes.Equal(data[:32], rpIDHash[:]):
		return errOrigin
	case data[32]&presentAndVerified != presentAndVerified:
		return errUserVerification
	}
	return nil
}

// verifier returns a function that verifies signatures with a PKIX public key.
func verifier(pkix []byte) (func(message, signature []byte) bool, error) {
	digest := func(m []byte) []byte { h := sha256.Sum256(m); return h[:] }
	key, err := x509.ParsePKIXPublicKey(pkix)
	if err != nil {
		return nil, errKey
	}
	switch key := key.(type) {
	case *ecdsa.PublicKey:
		if key.Curve == elliptic.P256() {
			return func(m, s []byte) bool { return ecdsa.VerifyASN1(key, digest(m), s) }, nil
		}
	case *rsa.PublicKey:
		if bits := key.N.BitLen(); bits >= 2048 && bits <= 4096 {
			return func(m, s []byte) bool { return rsa.VerifyPKCS1v15(key, crypto.SHA256, digest(m), s) == nil }, nil
		}
	case ed25519.PublicKey:
		return func(m, s []byte) bool { return ed25519.Verify(key, m, s) }, nil
	}
	return nil, errKey
}

// RPID returns the WebAuthn relying party ID for an origin such as https://hizo.example.com:8443.
// The ID is the origin's host name.
func RPID(origin string) string {
	u, err := url.Parse(origin)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// ID returns the identifier of a passkey for lists and audit records: the first 16 bytes of the
// SHA-256 of its PKIX key, in hex.
func ID(pkix []byte) string {
	h := sha256.Sum256(pkix)
	return hex.EncodeToString(h[:16])
}

type object = map[string]any

// RequestOptions returns the WebAuthn options (PublicKeyCredentialRequestOptionsJSON) that ask the
// browser to sign the challenge with one of the given credentials.
func RequestOptions(origin string, challenge []byte, credentials [][]byte) string {
	return encode(object{
		"challenge": Bytes(challenge), "rpId": RPID(origin), "userVerification": "required",
		"allowCredentials": descriptors(credentials),
	})
}

// CreationOptions returns the PublicKeyCredentialCreationOptionsJSON for a new passkey. Each call
// generates a random user handle. A reused handle would make the authenticator overwrite the user's
// old passkey before the cluster has stored the new passkey.
func CreationOptions(origin, user string, challenge []byte, exclude [][]byte) string {
	var algorithms []object
	for _, n := range []int{-7, -8, -257} { // ES256, EdDSA, RS256
		algorithms = append(algorithms, object{"type": "public-key", "alg": n})
	}
	return encode(object{
		"challenge": Bytes(challenge), "rp": object{"id": RPID(origin), "name": "Hizo"},
		"user":             object{"id": Bytes(rand.Text()), "name": user, "displayName": user},
		"pubKeyCredParams": algorithms, "excludeCredentials": descriptors(exclude), "attestation": "none",
		"authenticatorSelection": object{"userVerification": "required", "residentKey": "discouraged"},
	})
}

func descriptors(credentials [][]byte) []object {
	list := []object{}
	for _, id := range credentials {
		list = append(list, object{"type": "public-key", "id": Bytes(id)})
	}
	return list
}

func encode(v any) string {
	b, _ := json.Marshal(v) // cannot fail: v contains only strings, numbers and Bytes
	return string(b)
}
