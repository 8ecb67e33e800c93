// Package software implements seal.Seal without hardware, for development. Its keys are in an
// unencrypted file, so anyone who can read the file has the keys. A node that uses it logs a
// warning at every start.
//
// The file is JSON with mode 0600:
//
//	{"format":1,"identity":"<PKCS#8>","keys":{"share-…":"<32 bytes>"}}
//
// Every change replaces the file atomically, so after a crash it has its old or its new content.
package software

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"

	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/seal"
)

const fileFormat = 1

// ErrFile means that a file is not a key file, or that a newer release wrote it.
var ErrFile = errors.New(
	"not a key file in a known format: restore the file from a backup, or use the release that wrote it")

type file struct {
	Format   int                    `json:"format"`
	Identity []byte                 `json:"identity"` // the identity key in PKCS#8 form
	Keys     map[seal.Handle][]byte `json:"keys"`
}

// Seal implements seal.Seal over a key file.
type Seal struct {
	path     string
	lock     *os.File
	identity *signer

	mu     sync.RWMutex
	keys   map[seal.Handle][]byte
	aeads  map[seal.Handle]*aesgcm.Cipher
	closed bool
}

var _ seal.Seal = (*Seal)(nil)

// Open opens a key file, or creates it with a new identity key if it does not exist. It locks
// path+".lock" until Close.
//
// It returns seal.ErrInUse if the file is locked, seal.ErrPermissions if other users can access it,
// ErrFile if it is malformed, and the errors of package os.
func Open(path string) (_ *Seal, err error) {
	lock, err := os.OpenFile(path+".lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open software seal: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("open software seal %s: %w", path, err), lock.Close())
		}
	}()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, fmt.Errorf("%w (%w)", seal.ErrInUse, err)
	}
	s := &Seal{path: path, lock: lock, keys: map[seal.Handle][]byte{}, aeads: map[seal.Handle]*aesgcm.Cipher{}}

	content, err := seal.ReadSecretFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return nil, err
		}
		s.identity = &signer{seal: s, key: key}
		if err := s.write(s.keys); err != nil {
			return nil, err
		}
		return s, nil
	}
	if err != nil {
		return nil, err
	}
	defer content.Wipe()
	if err := s.load(content.Reveal()); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *Seal) load(content []byte) error {
	var f file
	if err := json.Unmarshal(content, &f); err != nil || f.Format != fileFormat {
		return ErrFile // omit the underlying error, whose message could quote secrets from the file
	}
	defer clear(f.Identity)
	parsed, err := x509.ParsePKCS8PrivateKey(f.Identity)
	if err != nil {
		return ErrFile
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || key.Curve != elliptic.P256() {
		return ErrFile
	}
	s.identity = &signer{seal: s, key: key}
	for h, k := range f.Keys {
		if h.Check() != nil {
			return ErrFile
		}
		a, err := aesgcm.New(k)
		if err != nil {
			return ErrFile
		}
		s.keys[h], s.aeads[h] = k, a
	}
	return nil
}

// write replaces the key file. Every caller except Open must hold s.mu.
func (s *Seal) write(keys map[seal.Handle][]byte) error {
	identity, err := x509.MarshalPKCS8PrivateKey(s.identity.key)
	if err != nil {
		return err
	}
	defer clear(identity)
	content, err := json.Marshal(file{Format: fileFormat, Identity: identity, Keys: keys})
	if err != nil {
		return err
	}
	defer clear(content)
	return durable.WriteFile(s.path, content)
}

// Kind implements seal.Seal.
func (*Seal) Kind() seal.Kind { return seal.Software }

// Identity implements seal.Seal.
func (s *Seal) Identity() crypto.Signer { return s.identity }

// CreateKey implements seal.Seal with a random AES-256 key. It returns seal.ErrKeyExists, an error
// if the file can't be written, and the common errors of seal.Seal.
func (s *Seal) CreateKey(ctx context.Context, h seal.Handle) error {
	if err := errors.Join(ctx.Err(), h.Check()); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return seal.ErrClosed
	}
	if _, ok := s.keys[h]; ok {
		return fmt.Errorf("create key %s: %w", h, seal.ErrKeyExists)
	}
	key := make([]byte, 32)
	rand.Read(key)
	a, err := aesgcm.New(key)
	if err != nil {
		return err
	}
	keys := maps.Clone(s.keys)
	keys[h] = key
	if err := s.write(keys); err != nil {
		return fmt.Errorf("create key %s: %w", h, err)
	}
	s.keys, s.aeads[h] = keys, a
	return nil
}

func (s *Seal) aead(ctx context.Context, h seal.Handle) (*aesgcm.Cipher, error) {
	if err := errors.Join(ctx.Err(), h.Check()); err != nil {
		return nil, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil, seal.ErrClosed
	}
	a, ok := s.aeads[h]
	if !ok {
		return nil, fmt.Errorf("key %s: %w", h, seal.ErrNoKey)
	}
	return a, nil
}

// Wrap implements seal.Seal with seal.FormatAES. It returns seal.ErrNoKey, seal.ErrTooLarge and the
// common errors of seal.Seal.
func (s *Seal) Wrap(ctx context.Context, h seal.Handle, plaintext, aad []byte) ([]byte, error) {
	a, err := s.aead(ctx, h)
	if err != nil {
		return nil, fmt.Errorf("wrap: %w", err)
	}
	if len(plaintext) > seal.MaxPlaintext {
		return nil, fmt.Errorf("wrap: %w", seal.ErrTooLarge)
	}
	return a.Seal(plaintext, aad), nil
}

// Unwrap implements seal.Seal. It returns seal.ErrNoKey, seal.ErrAuth and the common errors of
// seal.Seal.
func (s *Seal) Unwrap(ctx context.Context, h seal.Handle, ciphertext, aad []byte) ([]byte, error) {
	a, err := s.aead(ctx, h)
	if err != nil {
		return nil, fmt.Errorf("unwrap: %w", err)
	}
	plain, err := a.Open(ciphertext, aad)
	if err != nil {
		return nil, fmt.Errorf("unwrap with key %s: %w", h, seal.ErrAuth)
	}
	return plain, nil
}

// DestroyKey implements seal.Seal. The key may survive on the disk in older versions of the file.
// It returns an error if the file can't be written, and the common errors of seal.Seal.
func (s *Seal) DestroyKey(ctx context.Context, h seal.Handle) error {
	if err := errors.Join(ctx.Err(), h.Check()); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return seal.ErrClosed
	}
	key, ok := s.keys[h]
	if !ok {
		return nil
	}
	keys := maps.Clone(s.keys)
	delete(keys, h)
	if err := s.write(keys); err != nil {
		return fmt.Errorf("destroy key %s: %w", h, err)
	}
	clear(key)
	s.keys = keys
	delete(s.aeads, h)
	return nil
}

// Keys implements seal.Seal. It returns seal.ErrClosed or the error of ctx.
func (s *Seal) Keys(ctx context.Context) ([]seal.Handle, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil, seal.ErrClosed
	}
	return slices.Sorted(maps.Keys(s.keys)), nil
}

// Healthy implements seal.Seal. It returns seal.ErrClosed or the error of ctx.
func (s *Seal) Healthy(ctx context.Context) error {
	_, err := s.Keys(ctx)
	return err
}

// Close wipes the wrapping keys in memory and unlocks the key file. It returns any error from
// closing the lock file. Further calls do nothing and return nil.
func (s *Seal) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	for _, k := range s.keys {
		clear(k)
	}
	s.keys, s.aeads = nil, nil
	return s.lock.Close()
}

// signer is the identity key. It stops signing when its seal is closed.
type signer struct {
	seal *Seal
	key  *ecdsa.PrivateKey
}

func (s *signer) Public() crypto.PublicKey { return s.key.Public() }

// Sign implements crypto.Signer. It returns seal.ErrDigest or seal.ErrClosed.
func (s *signer) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if err := seal.CheckDigest(digest, opts); err != nil {
		return nil, err
	}
	s.seal.mu.RLock()
	defer s.seal.mu.RUnlock()
	if s.seal.closed {
		return nil, seal.ErrClosed
	}
	return ecdsa.SignASN1(rand.Reader, s.key, digest)
}
