package keyring

import (
	"crypto/rand"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/secret"
)

// With random 96-bit nonces, one key may encrypt at most 2^32 messages (NIST SP 800-38D, section
// 8.3). The audit key encrypts a record for every request, and would reach that limit within weeks.
// SealSalted therefore encrypts with a subkey, which each Keyring derives with HKDF from its own
// random salt. The salt is stored in front of the ciphertext.
const (
	saltSize     = 16
	saltMessages = 1 << 31 // maximum number of messages per salt
	saltsKept    = 256     // number of subkeys cached for decryption
)

// The `salted` type derives subkeys from salts, and caches the subkeys.
type salted struct {
	base secret.Bytes

	current atomic.Pointer[saltedCipher]

	mu   sync.Mutex
	kept map[[saltSize]byte]*aesgcm.Cipher
}

type saltedCipher struct {
	salt   [saltSize]byte
	cipher *aesgcm.Cipher
	used   atomic.Uint64
}

func (s *salted) derive(salt [saltSize]byte) (*aesgcm.Cipher, error) {
	return deriveCipher(s.base, salt[:], "hizo/key/salted/encrypt/v1")
}

// nextCipher returns the cipher for the next message.
func (s *salted) nextCipher() (*saltedCipher, error) {
	if c := s.current.Load(); c != nil && c.used.Add(1) <= saltMessages {
		return c, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.current.Load(); c != nil && c.used.Add(1) <= saltMessages {
		return c, nil // another goroutine created a new cipher in the meantime
	}
	c := &saltedCipher{}
	rand.Read(c.salt[:])
	var err error
	if c.cipher, err = s.derive(c.salt); err != nil {
		return nil, err
	}
	c.used.Store(1)
	s.current.Store(c)
	return c, nil
}

func (s *salted) opening(salt [saltSize]byte) (*aesgcm.Cipher, error) {
	if c := s.current.Load(); c != nil && c.salt == salt {
		return c.cipher, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.kept[salt]; c != nil {
		return c, nil
	}
	c, err := s.derive(salt)
	if err != nil {
		return nil, err
	}
	if s.kept == nil || len(s.kept) >= saltsKept {
		s.kept = make(map[[saltSize]byte]*aesgcm.Cipher)
	}
	s.kept[salt] = c
	return c, nil
}

// SealSalted is like Seal, but has no limit on the number of messages: it encrypts under a subkey
// derived from a random salt (HKDF, RFC 5869). For errors, see Keyring. The result is
// 16+aesgcm.Overhead bytes longer than plaintext:
//
//	salt(16) ciphertext
func (kr *Keyring) SealSalted(purpose string, generation uint32, plaintext, aad []byte) ([]byte, error) {
	k, err := kr.get(purpose, generation)
	if err != nil {
		return nil, err
	}
	c, err := k.salted.nextCipher()
	if err != nil {
		return nil, err
	}
	out := make([]byte, saltSize, saltSize+aesgcm.Overhead+len(plaintext))
	copy(out, c.salt[:])
	return c.cipher.AppendSeal(out, plaintext, aad), nil
}

// OpenSalted decrypts a result of SealSalted into a new slice. It returns ErrAuth if the ciphertext
// is truncated or modified, or was encrypted with a different purpose, generation or aad. For other
// errors, see Keyring.
func (kr *Keyring) OpenSalted(purpose string, generation uint32, sealed, aad []byte) ([]byte, error) {
	if len(sealed) < saltSize+aesgcm.Overhead {
		return nil, ErrAuth
	}
	k, err := kr.get(purpose, generation)
	if err != nil {
		return nil, err
	}
	c, err := k.salted.opening([saltSize]byte(sealed[:saltSize]))
	if err != nil {
		return nil, err
	}
	return c.Open(sealed[saltSize:], aad)
}
