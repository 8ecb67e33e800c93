// Package encryptedvar encrypts and decrypts environment variables whose ciphertext is stored in a
// job's configuration. Each pipeline (job definition) has a key pair. Anyone with the public key
// can encrypt a variable offline, and only the cluster can decrypt it.
// docs/reference/formats.md describes the format.
//
//	text  = "hizo:v1:" base64url(raw), without padding
//	raw   = key id(16) nonce(16) expires(8, Unix seconds) hybrid message
//	info  = tuple(domain, cluster, vault, pipeline, variable, key id, nonce, expires)
//	id    = nonce expires
//	plain = info uint32(len(value)) value zeros, up to the next padded size
//
// The HPKE info string binds a ciphertext to one variable, so a copy cannot be decrypted as a
// different variable. The encoded text does not reveal the names in the info string. The cluster
// takes them from the caller's pipeline and request when it decrypts.
//
// An encrypted variable does not prove who created it, because HPKE's base mode does not
// authenticate the sender.
package encryptedvar

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

// Prefix starts the text of every encrypted variable of this format.
const Prefix = name.EncryptedPrefix

// Sizes and size limits, in bytes.
const (
	KeyIDSize = 16
	NonceSize = 16
	IDSize    = NonceSize + 8
	MaxValue  = 64 << 10 // half of Linux's size limit for one environment variable

	headSize = KeyIDSize + IDSize
	infoSize = 8*4 + len(domain) + 16 + name.MaxVault + name.MaxPipeline + name.MaxVariable + headSize
	maxRaw   = headSize + hybrid.Overhead + infoSize + maxPadded
	minRaw   = headSize + hybrid.Overhead + minPadded

	// MaxText is the maximum length of an encrypted variable's text, in bytes.
	MaxText = len(Prefix) + (maxRaw*8+5)/6
)

// MaxLifetime is how far in the future an encrypted variable may expire.
const MaxLifetime = 366 * 24 * time.Hour

const domain = "hizo/seal/v1"

var (
	// ErrFormat means that a text is not an encrypted variable, or is truncated.
	ErrFormat = errors.New("not an encrypted variable (hizo:v1:…): it is truncated, modified, or of another version; copy or encrypt it again")
	// ErrID means that a text is not the ID of an encrypted variable.
	ErrID = errors.New("not the ID of an encrypted variable: an ID has 48 hex digits, and `hizo audit search` shows it")
	// ErrOpen means that a ciphertext was created for another Target or key, or was modified.
	ErrOpen = errors.New(
		"cannot decrypt the variable: it was encrypted for another variable, pipeline or cluster, or was modified")
	// ErrTooLarge means that a value has more than MaxValue bytes.
	ErrTooLarge = fmt.Errorf("the value has more than %d bytes: store it with `hizo secret put` and give the pipeline a reference", MaxValue)
	// ErrExpiry means that an expiry is in the past or too far in the future.
	ErrExpiry = fmt.Errorf("an encrypted variable must expire in the future, and within %d days",
		int(MaxLifetime/(24*time.Hour)))
)

// Target identifies the variable to which a ciphertext is bound.
type Target struct {
	Cluster  [16]byte
	Vault    string
	Pipeline string
	Variable string
}

// Variable is an encrypted variable. The KeyID, Nonce and Expires fields are stored in plaintext, and
// can be trusted only after Open has succeeded.
type Variable struct {
	KeyID   [KeyIDSize]byte
	Nonce   [NonceSize]byte // chosen at random by New
	Expires int64           // expiry in Unix seconds

	text    string
	message []byte
}

// Is reports whether text looks like an encrypted variable rather than a plain value. It checks
// only for Prefix, so Parse may still fail.
func Is(text string) bool { return strings.HasPrefix(text, Prefix) }

// KeyID returns the ID of a public key: the first 16 bytes of its SHA-256.
func KeyID(public []byte) [KeyIDSize]byte {
	sum := sha256.Sum256(public)
	return [KeyIDSize]byte(sum[:KeyIDSize])
}

// Parse parses the text of an encrypted variable, or returns ErrFormat. It accepts only the
// canonical encoding, so that each ciphertext has exactly one text and one Digest.
func Parse(text string) (*Variable, error) {
	digits, ok := strings.CutPrefix(text, Prefix)
	if !ok || len(text) > MaxText {
		return nil, ErrFormat
	}
	raw, err := base64.RawURLEncoding.DecodeString(digits)
	if err != nil || len(raw) < minRaw || len(raw) > maxRaw || base64.RawURLEncoding.EncodeToString(raw) != digits {
		return nil, ErrFormat
	}
	s := &Variable{text: text, message: raw[headSize:]}
	copy(s.KeyID[:], raw)
	copy(s.Nonce[:], raw[KeyIDSize:])
	if s.Expires = ID(raw[KeyIDSize:]).Expires(); s.Expires == 0 {
		return nil, ErrFormat
	}
	return s, nil
}

// ID identifies an encrypted variable and all copies that Reencrypt makes of it. Variables are
// revoked by ID. The ID consists of the nonce and the expiry, both of which the encryption
// authenticates. All copies with the same ID therefore expire at the same time, and a revocation
// lasts until then.
type ID [IDSize]byte

// ParseID parses the result of ID.String, or returns ErrID.
func ParseID(text string) (ID, error) {
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != IDSize || ID(b).Expires() == 0 {
		return ID{}, ErrID
	}
	return ID(b), nil
}

// String returns the ID as 48 hex digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Expires returns the expiry in Unix seconds, or 0 if the ID is invalid.
func (id ID) Expires() int64 {
	expires := binary.BigEndian.Uint64(id[NonceSize:])
	if expires > math.MaxInt64/1000 { // the expiry must not overflow when converted to milliseconds
		return 0
	}
	return int64(expires)
}

// ID returns the variable's ID.
func (s *Variable) ID() (id ID) {
	copy(id[:], s.Nonce[:])
	binary.BigEndian.PutUint64(id[NonceSize:], uint64(s.Expires))
	return id
}

// Text returns the encoded form, as it appears in a configuration.
func (s *Variable) Text() string { return s.text }

// Digest is the SHA-256 of the text. Unlike the ID, it differs between re-encrypted copies.
func (s *Variable) Digest() [sha256.Size]byte { return sha256.Sum256([]byte(s.text)) }

func (s *Variable) head() []byte {
	id := s.ID()
	return append(append(make([]byte, 0, maxRaw/16), s.KeyID[:]...), id[:]...)
}

func (s *Variable) info(p Target) []byte {
	b := aad.AppendString(make([]byte, 0, infoSize), domain)
	b = aad.AppendBytes(b, p.Cluster[:])
	b = aad.AppendString(b, p.Vault)
	b = aad.AppendString(b, p.Pipeline)
	b = aad.AppendString(b, p.Variable)
	b = aad.AppendBytes(b, s.KeyID[:])
	b = aad.AppendBytes(b, s.Nonce[:])
	return aad.AppendUint64(b, uint64(s.Expires))
}

// New encrypts a value for the target variable p, using the pipeline's public key. The caller must
// first validate `expires` (Unix seconds) with CheckExpiry.
func New(public []byte, p Target, expires int64, value secret.Bytes) (*Variable, error) {
	s := &Variable{Expires: expires}
	rand.Read(s.Nonce[:])
	return s.Reencrypt(public, p, value)
}

// Reencrypt returns a copy of s that is encrypted to another public key, and has the same ID. The
// `value` argument must be the result of s.Open.
func (s *Variable) Reencrypt(public []byte, p Target, value secret.Bytes) (*Variable, error) {
	if err := p.check(); err != nil {
		return nil, err
	}
	if value.Len() > MaxValue {
		return nil, ErrTooLarge
	}
	next := &Variable{KeyID: KeyID(public), Nonce: s.Nonce, Expires: s.Expires}
	info := next.info(p)
	plain := pad(info, value)
	defer plain.Wipe()
	var err error
	if next.message, err = hybrid.Seal(public, info, plain.Reveal()); err != nil {
		return nil, err
	}
	next.text = Prefix + base64.RawURLEncoding.EncodeToString(append(next.head(), next.message...))
	return next, nil
}

func (p Target) check() error {
	if _, err := name.Vault(p.Vault); err != nil {
		return err
	}
	if _, err := name.Pipeline(p.Pipeline); err != nil {
		return err
	}
	_, err := name.Variable(p.Variable)
	return err
}

// CheckExpiry checks that `expires` (Unix seconds) is after `now`, and at most MaxLifetime after
// it. If not, it returns ErrExpiry.
func CheckExpiry(now time.Time, expires int64) error {
	if at := time.Unix(expires, 0); !at.After(now) || at.After(now.Add(MaxLifetime)) {
		return ErrExpiry
	}
	return nil
}

// Open decrypts s as the target variable p, or returns ErrOpen. The key must be the private key
// that s.KeyID identifies. The caller must check that the key is still valid, and that s has not
// expired or been revoked.
func (s *Variable) Open(key *hybrid.Key, p Target) (secret.Bytes, error) {
	if KeyID(key.Public()) != s.KeyID {
		return secret.Bytes{}, ErrOpen
	}
	info := s.info(p)
	plain, err := key.Open(s.message, info)
	if err != nil {
		return secret.Bytes{}, ErrOpen
	}
	defer plain.Wipe()
	rest, ok := bytes.CutPrefix(plain.Reveal(), info)
	if !ok {
		return secret.Bytes{}, ErrOpen
	}
	return unpad(rest)
}
