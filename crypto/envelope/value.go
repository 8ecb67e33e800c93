// Package envelope encrypts secrets, and the confidential fields of audit records (their encrypted
// part).
//
// Each version of a secret is encrypted with its own data key. Secrets are grouped into vaults, and
// each vault has a key that encrypts ("wraps") the data keys. Rotating a vault's key rewraps only
// the data keys, and leaves the encrypted values unchanged.
//
//	vault key (generation g) ─ wraps ─> data key, AAD: cluster, vault, path, version, format, g
//	data key ─ encrypts ─> value,                 AAD: cluster, vault, path, version, format
//
// A ciphertext decrypts only for the cluster, secret and version that it was created for. To
// destroy a version, its wrapped data key is deleted. The length of a ciphertext reveals the length
// of the value.
package envelope

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
)

// Format is the version of the value encoding and the AAD that SealValue writes.
const Format = 1

const dataKeySize = 32

var (
	// ErrFormat means that Sealed.Format is unknown, usually because a newer release encrypted the
	// value.
	ErrFormat = errors.New(
		"the encrypted value has an unknown format: a newer release has probably written it; upgrade this node")
	// ErrEncoding means that a decrypted value is not a map of fields.
	ErrEncoding = errors.New("the decrypted value is malformed")
	// ErrAuth means that a ciphertext was modified, or was encrypted with a different key or Bind
	// value.
	ErrAuth = keyring.ErrAuth
)

// Bind identifies one version of one secret. It is authenticated as AAD with the value and its data
// key.
type Bind struct {
	Cluster [16]byte
	Vault   string
	Path    string
	Version uint64
}

func (b Bind) append(buf []byte, domain string, format uint8) []byte {
	buf = aad.AppendString(buf, domain)
	buf = aad.AppendBytes(buf, b.Cluster[:])
	buf = aad.AppendString(buf, b.Vault)
	buf = aad.AppendString(buf, b.Path)
	buf = aad.AppendUint64(buf, b.Version)
	return aad.AppendByte(buf, format)
}

func (b Bind) value(buf []byte, format uint8) []byte {
	return b.append(buf, "hizo/value/v1", format)
}

func (b Bind) dataKey(buf []byte, format uint8, generation uint32) []byte {
	return aad.AppendUint32(b.append(buf, "hizo/datakey/v1", format), generation)
}

// Sealed is an encrypted secret value, as it is stored and replicated.
type Sealed struct {
	Format     uint8
	Generation uint32 // generation of the vault key that wraps the data key
	WrappedKey []byte // encrypted data key: 32 bytes plus aesgcm.Overhead
	Ciphertext []byte // encrypted fields: the length of their encoding plus aesgcm.Overhead
}

// SealValue encrypts a secret's fields with AES-256-GCM under a new data key. It wraps the data key
// with the given generation of the vault's key. The caller must wipe the `value` map.
//
// It returns the key lookup errors of keyring.Keyring, such as keyring.ErrNoKey and
// keyring.ErrClosed.
func SealValue(kr *keyring.Keyring, bind Bind, generation uint32, value map[string]secret.Bytes) (Sealed, error) {
	var key [dataKeySize]byte
	rand.Read(key[:])
	defer clear(key[:])
	a, err := aesgcm.New(key[:])
	if err != nil {
		return Sealed{}, err
	}
	plain := encodeValue(value)
	defer clear(plain)

	var buf [256]byte
	s := Sealed{Format: Format, Generation: generation}
	s.WrappedKey, err = kr.Seal(keyring.Vault(bind.Vault), generation, key[:],
		bind.dataKey(buf[:0], Format, generation))
	if err != nil {
		return Sealed{}, fmt.Errorf("wrap data key: %w", err)
	}
	s.Ciphertext = a.Seal(plain, bind.value(buf[:0], Format))
	return s, nil
}

// OpenValue decrypts a result of SealValue. The caller wipes the fields with WipeValue.
//
// It returns ErrFormat for an unknown format, ErrAuth if s was modified or the bind argument does
// not match, and ErrEncoding for a malformed plaintext. It can also return a key lookup error of
// keyring.Keyring.
func OpenValue(kr *keyring.Keyring, bind Bind, s Sealed) (map[string]secret.Bytes, error) {
	key, err := openDataKey(kr, bind, s)
	if err != nil {
		return nil, err
	}
	defer clear(key)
	a, err := aesgcm.New(key)
	if err != nil {
		return nil, err
	}
	var buf [256]byte
	plain, err := a.Open(s.Ciphertext, bind.value(buf[:0], s.Format))
	if err != nil {
		return nil, fmt.Errorf("open value: %w", err)
	}
	return decodeValue(plain)
}

// Rewrap returns s with its data key wrapped under another generation of the vault's key. It
// neither changes nor verifies s.Ciphertext.
//
// It returns ErrFormat for an unknown format, and ErrAuth if the wrapped key was modified or the
// bind argument does not match. It can also return a key lookup error of keyring.Keyring for the
// old or the new generation.
func Rewrap(kr *keyring.Keyring, bind Bind, s Sealed, generation uint32) (Sealed, error) {
	key, err := openDataKey(kr, bind, s)
	if err != nil {
		return Sealed{}, err
	}
	defer clear(key)
	var buf [256]byte
	s.WrappedKey, err = kr.Seal(keyring.Vault(bind.Vault), generation, key, bind.dataKey(buf[:0], s.Format, generation))
	if err != nil {
		return Sealed{}, fmt.Errorf("wrap data key: %w", err)
	}
	s.Generation = generation
	return s, nil
}

func openDataKey(kr *keyring.Keyring, bind Bind, s Sealed) ([]byte, error) {
	if s.Format != Format {
		return nil, ErrFormat
	}
	var buf [256]byte
	key, err := kr.Open(keyring.Vault(bind.Vault), s.Generation, s.WrappedKey,
		bind.dataKey(buf[:0], s.Format, s.Generation))
	if err != nil {
		return nil, fmt.Errorf("open data key: %w", err)
	}
	return key, nil
}

// WipeValue overwrites a value in memory. See package secret for the copies that can remain.
func WipeValue(value map[string]secret.Bytes) {
	for _, v := range value {
		v.Wipe()
	}
}

// encodeValue writes the fields in the order of their names, so that equal values have equal
// encodings:
//
//	uvarint(count) { uvarint(len) name uvarint(len) bytes } × count
func encodeValue(value map[string]secret.Bytes) []byte {
	names := slices.Sorted(maps.Keys(value))
	n := binary.MaxVarintLen64
	for _, name := range names {
		n += 2*binary.MaxVarintLen64 + len(name) + value[name].Len()
	}
	b := binary.AppendUvarint(make([]byte, 0, n), uint64(len(names)))
	for _, name := range names {
		b = binary.AppendUvarint(b, uint64(len(name)))
		b = append(b, name...)
		b = binary.AppendUvarint(b, uint64(value[name].Len()))
		b = append(b, value[name].Reveal()...)
	}
	return b
}

// decodeValue decodes a result of encodeValue, and rejects any non-canonical encoding. The returned
// fields share b's memory.
func decodeValue(b []byte) (map[string]secret.Bytes, error) {
	count, b, ok := uvarint(b)
	if !ok || count > uint64(len(b))/2 { // a field takes at least two bytes
		return nil, ErrEncoding
	}
	value := make(map[string]secret.Bytes, count)
	last := ""
	for i := range count {
		var name, field []byte
		if name, b, ok = chunk(b); !ok {
			return nil, ErrEncoding
		}
		if field, b, ok = chunk(b); !ok {
			return nil, ErrEncoding
		}
		s := string(name)
		if i > 0 && s <= last {
			return nil, ErrEncoding
		}
		last = s
		value[s] = secret.New(field[:len(field):len(field)])
	}
	if len(b) != 0 {
		return nil, ErrEncoding
	}
	return value, nil
}

// uvarint decodes a varint, and rejects any encoding but the shortest.
func uvarint(b []byte) (uint64, []byte, bool) {
	v, n := binary.Uvarint(b)
	if n <= 0 || n > 1 && b[n-1] == 0 {
		return 0, nil, false
	}
	return v, b[n:], true
}

func chunk(b []byte) (head, rest []byte, ok bool) {
	n, b, ok := uvarint(b)
	if !ok || n > uint64(len(b)) {
		return nil, nil, false
	}
	return b[:n], b[n:], true
}
