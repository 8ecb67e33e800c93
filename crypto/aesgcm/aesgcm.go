// Package aesgcm encrypts with AES-256-GCM (NIST SP 800-38D). It is the only symmetric cipher that
// Hizo uses in software. Each ciphertext has a random nonce and begins with a format byte:
//
//	ciphertext = format(1) nonce(12) sealed(n) tag(16)
package aesgcm

import (
	"crypto/aes"
	"crypto/cipher"
	"errors"
	"fmt"
)

const (
	format = 1
	// Overhead is the number of bytes that encryption adds to a plaintext.
	Overhead = 1 + 12 + 16
)

// ErrAuth means that a ciphertext was modified, or was created with another key or other additional
// data.
var ErrAuth = errors.New("ciphertext does not authenticate: it was modified, or belongs to another context or key")

// KeySize is the length of a key, in bytes.
const KeySize = 32

// Cipher encrypts under one key. It is safe for concurrent use.
type Cipher struct{ aead cipher.AEAD }

// New returns the cipher for key. It returns an error if key is not KeySize bytes long. The caller
// may wipe key afterward, but a copy stays inside crypto/aes.
//
// Nonces are random, so the caller must limit one key to 2^31 encryptions. That is half the limit
// of NIST SP 800-38D, section 8.3.
func New(key []byte) (*Cipher, error) {
	if len(key) != KeySize {
		return nil, fmt.Errorf("an AES-256 key has 32 bytes, not %d", len(key))
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("AES-256: %w", err)
	}
	a, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, fmt.Errorf("AES-256-GCM: %w", err)
	}
	return &Cipher{a}, nil
}

// Seal encrypts plaintext and binds it to the additional data aad. The result is Overhead bytes
// longer than plaintext.
func (c *Cipher) Seal(plaintext, aad []byte) []byte {
	return c.AppendSeal(make([]byte, 0, Overhead+len(plaintext)), plaintext, aad)
}

// AppendSeal is like Seal, but appends the ciphertext to dst, which must not overlap plaintext or
// aad.
func (c *Cipher) AppendSeal(dst, plaintext, aad []byte) []byte {
	return c.aead.Seal(append(dst, format), nil, plaintext, aad)
}

// Open decrypts a result of Seal into a new slice. It returns ErrAuth if the ciphertext is
// truncated or modified, or if the key or aad differs.
func (c *Cipher) Open(ciphertext, aad []byte) ([]byte, error) {
	if len(ciphertext) < Overhead || ciphertext[0] != format {
		return nil, ErrAuth
	}
	plain, err := c.aead.Open(nil, nil, ciphertext[1:], aad)
	if err != nil {
		return nil, ErrAuth
	}
	return plain, nil
}
