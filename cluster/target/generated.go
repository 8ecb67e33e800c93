package target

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

	"github.com/hizo/hizo/crypto/secret"
)

// generated is for values that no server has to accept: for example an API key that a service compares with the secret, or a
// signing key whose public half is read from the secret. So only Stage does something.
//
// The value goes to the field that option field names. It is random text (options length and alphabet) or a private key (option
// key), whose public half goes to the same name with "_public". The other fields of the secret stay as they are.
type generated struct{}

// NewGenerated makes the target of kind "generated".
func NewGenerated() Target { return generated{} }

func (generated) Rehearse(context.Context, Attempt) (r Rehearsal) {
	r.add(Passed, "no server has to accept the value")
	return r
}

// alphabets are the characters that random text is made of.
var alphabets = map[string]string{
	"alphanumeric": "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789",
	"hex":          "0123456789abcdef",
	"base64url":    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_",
	"digits":       "0123456789",
	"printable":    "!#$%&()*+,-./0123456789:;<=>?@ABCDEFGHIJKLMNOPQRSTUVWXYZ[]^_abcdefghijklmnopqrstuvwxyz{|}~",
}

// keyPairs make the private and the public half of a key, as text.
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
		key, err := age.GenerateX25519Identity()
		if err != nil {
			return nil, nil, err
		}
		return []byte(key.String() + "\n"), []byte(key.Recipient().String() + "\n"), nil
	},
}

// pemPair encodes a key as PKCS #8 (RFC 5958), and its public half as PKIX (RFC 5280).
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

// generation says how to make a value.
type generation struct {
	field    string
	key      string // kind of key pair; "": random text
	length   int
	alphabet string
}

// generation reads the options field, key, length and alphabet.
func (o *options) generation() generation {
	const leastBits, longest = 64, 4096
	g := generation{field: o.text("field", "value"), key: o.text("key", "")}
	if field, ok := o.config["field"]; ok && (field == "" || strings.ContainsAny(field, "/#@ ")) {
		o.fail("option field: %q is not the name of a field", field)
	}
	if g.key != "" {
		if keyPairs[g.key] == nil {
			o.fail("option key: %q is none of %s", g.key, strings.Join(slices.Sorted(maps.Keys(keyPairs)), ", "))
		}
		if o.text("length", "") != "" || o.text("alphabet", "") != "" {
			o.fail("options length and alphabet are for random text, not for a key")
		}
		return g
	}
	g.alphabet = alphabets[o.choice("alphabet", "alphanumeric", "hex", "base64url", "digits", "printable")]
	// A character has log2 of the alphabet's size in bits. Rounded down, that never promises too much.
	each := max(1, bits.Len(uint(len(g.alphabet)))-1)
	g.length = o.number("length", 32, (leastBits+each-1)/each, longest)
	return g
}

// value returns old with a new value in its field.
func (g generation) value(s step, old Value) (Value, error) {
	next := make(Value, len(old)+2)
	maps.Copy(next, old)
	if g.key == "" {
		next[g.field] = randomText(g.length, g.alphabet)
		return next, nil
	}
	private, public, err := keyPairs[g.key]()
	if err != nil {
		return nil, s.passing(nil, "no key pair could be made")
	}
	next[g.field], next[g.field+"_public"] = secret.New(private), secret.New(public)
	return next, nil
}

// randomText draws characters that are all equally likely. It leaves out bytes above the largest multiple of the alphabet's
// size, because they would make the first characters likelier.
func randomText(length int, alphabet string) secret.Bytes {
	out := make([]byte, 0, length)
	limit := 256 - 256%len(alphabet)
	var pool [64]byte
	defer clear(pool[:])
	for len(out) < length {
		rand.Read(pool[:])
		for _, b := range pool {
			if int(b) < limit && len(out) < length {
				out = append(out, alphabet[int(b)%len(alphabet)])
			}
		}
	}
	return secret.New(out)
}

func (generated) Check(config map[string]string) error {
	_, err := readGenerated(config)
	return err
}

func readGenerated(config map[string]string) (generation, error) {
	o := read(config)
	g := o.generation()
	return g, o.done()
}

func (generated) Stage(_ context.Context, a Attempt) (Value, error) {
	s := step{"generated", "stage"}
	g, err := readGenerated(a.Config)
	if err != nil {
		return nil, s.permanent("%v", err)
	}
	return g.value(s, a.Old)
}

// Verify checks that the value is there.
func (generated) Verify(_ context.Context, a Attempt) error {
	s := step{"generated", "verify"}
	g, err := readGenerated(a.Config)
	if err != nil {
		return s.permanent("%v", err)
	}
	if len(bytes.TrimSpace(a.New[g.field].Reveal())) == 0 {
		return s.permanent("the value has no field %s", g.field)
	}
	return nil
}

func (generated) Apply(context.Context, Attempt) error  { return nil }
func (generated) Retire(context.Context, Attempt) error { return nil }
func (generated) Fence(context.Context, Attempt) error  { return nil }
