// Package generated rotates secrets without contacting any server. This suits values that all
// parties read from Hizo, such as an API key shared by a service and its clients, or a signing key
// pair. Stage generates the value, and the other steps change nothing.
//
// The "field" option names the secret field that stores the generated value. The value is random
// text (options "length" and "alphabet") or a private key (option "key"). For a private key in the
// field NAME, the public key is stored in NAME_public. The secret's other fields are unchanged.
package generated

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"filippo.io/age"
	"golang.org/x/crypto/ssh"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// rotator implements target.Target.
type rotator struct{}

// New returns the target of kind "generated".
func New() target.Target { return rotator{} }

func (rotator) DryRun(_ context.Context, a target.Attempt) (r target.Report) {
	r.Add(target.Passed, "no server has to accept the value")
	if g, err := readOptions(a.Config); err == nil {
		g.CheckField(&r, a.Old)
	}
	return r
}

// alphabets are the character sets for random text, by name.
var alphabets = map[string]string{
	"alphanumeric": target.Alphanumeric,
	"hex":          "0123456789abcdef",
	"base64url":    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_",
	"digits":       "0123456789",
	"printable":    "!#$%&()*+,-./0123456789:;<=>?@ABCDEFGHIJKLMNOPQRSTUVWXYZ[]^_abcdefghijklmnopqrstuvwxyz{|}~",
}

// keyPairs are the key generators, by name. Each returns the private and the public key as text.
var keyPairs = map[string]func() (private, public []byte, err error){
	"ed25519": func() ([]byte, []byte, error) {
		_, key, err := ed25519.GenerateKey(rand.Reader)
		return pemPair(key, err)
	},
	"ecdsa-p256": func() ([]byte, []byte, error) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		return pemPair(key, err)
	},
	"rsa-3072": func() ([]byte, []byte, error) {
		key, err := rsa.GenerateKey(rand.Reader, 3072)
		return pemPair(key, err)
	},
	"ssh-ed25519": func() ([]byte, []byte, error) {
		public, key, err := ed25519.GenerateKey(rand.Reader)
		if err != nil {
			return nil, nil, err
		}
		block, err := ssh.MarshalPrivateKey(key, "")
		if err != nil {
			return nil, nil, err
		}
		pub, err := ssh.NewPublicKey(public)
		if err != nil {
			return nil, nil, err
		}
		return pem.EncodeToMemory(block), ssh.MarshalAuthorizedKey(pub), nil
	},
	"age": func() ([]byte, []byte, error) {
		key, err := age.GenerateX25519Identity() //nolint:staticcheck // age before 1.3 reads no hybrid keys
		if err != nil {
			return nil, nil, err
		}
		return []byte(key.String() + "\n"), []byte(key.Recipient().String() + "\n"), nil
	},
}

// pemPair encodes a private key as PKCS #8 (RFC 5958), and its public key as PKIX (RFC 5280).
func pemPair(key crypto.Signer, err error) (private, public []byte, _ error) {
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	defer clear(der)
	pub, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return nil, nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: pub}), nil
}

// Spec describes how to generate a value.
type Spec struct {
	Field    string
	key      string // type of key pair; empty for random text
	length   int
	alphabet string
}

// ReadSpec reads the options "field", "key", "length" and "alphabet".
func ReadSpec(o *target.Options) Spec {
	const leastBits, longest = 64, 4096
	g := Spec{Field: o.Text("field", "value"), key: o.Text("key", "")}
	if field, ok := o.Lookup("field"); ok && (field == "" || strings.ContainsAny(field, "/#@ ")) {
		o.Fail("option field: %q is not the name of a field", field)
	}
	if g.key != "" {
		if keyPairs[g.key] == nil {
			o.Fail("option key: %q is none of %s", g.key, strings.Join(slices.Sorted(maps.Keys(keyPairs)), ", "))
		}
		if o.Text("length", "") != "" || o.Text("alphabet", "") != "" {
			o.Fail("options length and alphabet are for random text, not for a key")
		}
		return g
	}
	g.alphabet = alphabets[o.Choice("alphabet", "alphanumeric", "hex", "base64url", "digits", "printable")]
	// Each character has log2(alphabet size) bits of entropy. Rounding down never overestimates it.
	each := max(1, bits.Len(uint(len(g.alphabet)))-1)
	g.length = o.Number("length", 32, (leastBits+each-1)/each, longest)
	return g
}

// CheckField warns if the secret exists but lacks the field, whose name may be misspelled.
func (g Spec) CheckField(r *target.Report, old target.Value) {
	if _, exists := old[g.Field]; len(old) > 0 && !exists {
		r.Add(target.Warning, "the secret has no field %s: the rotation would add it, and replace no value; "+
			"check the option field", g.Field)
	}
}

// Generate returns the fields of old, with the configured field set to a newly generated value.
func (g Spec) Generate(s target.Step, old target.Value) (target.Value, error) {
	next := make(target.Value, len(old)+2)
	maps.Copy(next, old)
	if g.key == "" {
		next[g.Field] = target.RandomText(g.length, g.alphabet)
		return next, nil
	}
	private, public, err := keyPairs[g.key]()
	if err != nil {
		return nil, s.Transient(nil, "the key pair could not be generated")
	}
	next[g.Field], next[g.Field+"_public"] = secret.New(private), secret.New(public)
	return next, nil
}

func (rotator) Check(config map[string]string) error {
	_, err := readOptions(config)
	return err
}

func readOptions(config map[string]string) (Spec, error) {
	o := target.ReadOptions(config)
	g := ReadSpec(o)
	return g, o.Err()
}

func (rotator) Stage(_ context.Context, a target.Attempt) (target.Value, error) {
	s := target.Step{Kind: "generated", Name: "stage"}
	g, err := readOptions(a.Config)
	if err != nil {
		return nil, s.Permanent("%v", err)
	}
	return g.Generate(s, a.Old)
}

// Verify checks that the new version has the generated field.
func (rotator) Verify(_ context.Context, a target.Attempt) error {
	s := target.Step{Kind: "generated", Name: "verify"}
	g, err := readOptions(a.Config)
	if err != nil {
		return s.Permanent("%v", err)
	}
	if len(bytes.TrimSpace(a.New[g.Field].Reveal())) == 0 {
		return s.Permanent("the value has no field %s", g.Field)
	}
	return nil
}

func (rotator) Apply(context.Context, target.Attempt) error  { return nil }
func (rotator) Retire(context.Context, target.Attempt) error { return nil }
func (rotator) Fence(context.Context, target.Attempt) error  { return nil }
