// Package hybrid encrypts messages to a public key with HPKE (RFC 9180). It always uses the KEM
// MLKEM768-X25519 (draft-ietf-hpke-pq), HKDF-SHA256 and AES-256-GCM. The KEM combines a
// post-quantum key exchange with a classic one. A message stays secret as long as one of them is
// unbroken.
//
// Anybody can encrypt to a public key, so a message does not prove who sent it. Receivers that need
// to know the sender must authenticate the connection.
//
//	sealed = format(1) enc(1120) ciphertext
package hybrid

import (
	"crypto/hpke"
	"errors"
	"fmt"

	"github.com/hizo/hizo/crypto/secret"
)

const (
	// PublicSize is the length of an encoded public key, in bytes: ML-KEM-768 (FIPS 203) and X25519
	// (RFC 7748).
	PublicSize = 1184 + 32
	// EncSize is the length of an encapsulated key, in bytes: ML-KEM-768 and X25519.
	EncSize = 1088 + 32
	// Overhead is the number of bytes that encryption adds to a plaintext.
	Overhead = 1 + EncSize + 16

	format = 1
)

var (
	// ErrOpen means that a message was modified, or was encrypted with a different key or `info`
	// argument.
	ErrOpen = errors.New(
		"the encrypted message does not open: it was made for another key or purpose, or changed on its way")
	// ErrPublicKey means that bytes are not an encoded MLKEM768-X25519 public key.
	ErrPublicKey = errors.New("not an MLKEM768-X25519 public key")
)

// Key is an MLKEM768-X25519 private key. It exists only in memory.
type Key struct {
	private hpke.PrivateKey
	public  []byte
}

// NewKey generates a random ephemeral key, for example for one call. It returns an error only if
// crypto/hpke fails to generate one.
func NewKey() (*Key, error) {
	k, err := hpke.MLKEM768X25519().GenerateKey()
	if err != nil {
		return nil, fmt.Errorf("generate HPKE key: %w", err)
	}
	return &Key{private: k, public: k.PublicKey().Bytes()}, nil
}

// DeriveKey deterministically derives a key from a random seed (RFC 9180, section 7.1.3,
// DeriveKeyPair). It returns an error if seed is shorter than 32 bytes.
func DeriveKey(seed secret.Bytes) (*Key, error) {
	if seed.Len() < 32 {
		return nil, fmt.Errorf("derive HPKE key: the seed has %d bytes and needs 32", seed.Len())
	}
	k, err := hpke.MLKEM768X25519().DeriveKeyPair(seed.Reveal())
	if err != nil {
		return nil, fmt.Errorf("derive HPKE key: %w", err)
	}
	return &Key{private: k, public: k.PublicKey().Bytes()}, nil
}

// Public returns the encoded public key, of PublicSize bytes. The caller must not modify it.
func (k *Key) Public() []byte { return k.public }

// Open decrypts a result of Seal (RFC 9180, section 6.1). The caller wipes the plaintext. It
// returns ErrOpen if the message is truncated or modified, or was encrypted with a different key or
// `info` argument.
func (k *Key) Open(sealed, info []byte) (secret.Bytes, error) {
	if len(sealed) < Overhead || sealed[0] != format {
		return secret.Bytes{}, ErrOpen
	}
	plain, err := hpke.Open(k.private, hpke.HKDFSHA256(), hpke.AES256GCM(), info, sealed[1:])
	if err != nil {
		return secret.Bytes{}, ErrOpen // hide the cause, which would help an attacker more than a user
	}
	return secret.New(plain), nil
}

// CheckPublic checks that its argument is a valid MLKEM768-X25519 public key of PublicSize bytes.
// If it is not, CheckPublic returns ErrPublicKey.
func CheckPublic(public []byte) error {
	if _, err := hpke.MLKEM768X25519().NewPublicKey(public); err != nil {
		return ErrPublicKey
	}
	return nil
}

// Seal encrypts plaintext to the given public key with single-shot HPKE in base mode (RFC 9180,
// section 6.1). The `info` argument is a tuple (see package aad) that names the message's purpose.
// Open must be given the same tuple. The result is Overhead bytes longer than plaintext.
//
// It returns ErrPublicKey if CheckPublic rejects the key, and another error if the encapsulation
// fails.
func Seal(public, info, plaintext []byte) ([]byte, error) {
	pk, err := hpke.MLKEM768X25519().NewPublicKey(public)
	if err != nil {
		return nil, ErrPublicKey
	}
	sealed, err := hpke.Seal(pk, hpke.HKDFSHA256(), hpke.AES256GCM(), info, plaintext)
	if err != nil {
		return nil, fmt.Errorf("encrypt to a public key: %w", err)
	}
	return append([]byte{format}, sealed...), nil
}
