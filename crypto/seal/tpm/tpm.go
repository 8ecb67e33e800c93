// Package tpm implements seal.Seal with a TPM 2.0. It talks to the TPM directly, without PKCS#11
// and without a PIN. DESIGN.md explains why.
//
// The TPM stores an identity key (P-256) and a wrapping key (HMAC-SHA-256). Each seal.Handle
// combines that one wrapping key with its own random salt. The state file holds the table of salts,
// encrypted with a 32-byte key. That key is kept in an NV index (the TPM's nonvolatile storage).
// Wrap produces ciphertexts in seal.FormatHMAC.
//
// What a crash leaves behind:
//
//	during setup                  a state file that lists objects for Open to remove
//	before the NV index is written the old table
//	after it is written            the new table in FILE.next, which Open renames
package tpm

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"encoding/asn1"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"

	"github.com/hizo/hizo/crypto/seal"
)

// DefaultDevice is the device through which the Linux resource manager gives access to the
// machine's TPM.
const DefaultDevice = "/dev/tpmrm0"

// Config selects a TPM and the seal's state file.
type Config struct {
	// Device is a character device, or the Unix socket of a software TPM. Default: DefaultDevice.
	Device string
	// File is the path of the state file, which has mode 0600. If Boot is nil, anyone who can read
	// this file and open Device can use the keys.
	File string
	// OwnerPasswordFile is the path of a file with the TPM's owner password, if the TPM has one.
	// The file is read only when a seal is created or removed.
	OwnerPasswordFile string
	// Boot, if set, restricts a newly created seal to approved boot states.
	Boot *Boot
	// Timeout limits one operation, including the time that it waits for the TPM. Default: 30
	// seconds.
	Timeout time.Duration
}

func (c Config) withDefaults() Config {
	c.Device, c.Timeout = cmp.Or(c.Device, DefaultDevice), cmp.Or(c.Timeout, 30*time.Second)
	return c
}

// Seal implements seal.Seal, seal.Describer and attest.Prover.
//
// Besides the common errors of seal.Seal, an operation can return ErrAccess or ErrLockout. If the
// TPM no longer matches the state file, it returns ErrOtherTPM, ErrOldFile or ErrFile. After
// Config.Timeout it returns seal.ErrBusy, or seal.ErrDevice if the TPM has not responded for a
// second.
type Seal struct {
	// The following fields are constant after Open.
	cfg         Config
	public      *ecdsa.PublicKey
	description seal.Description

	turn, signing, wrapping, proving semaphore
	// pendingSince is the time at which the oldest pending command was sent to the TPM. It is nil
	// if no command is waiting for a response.
	pendingSince atomic.Pointer[time.Time]

	// The following fields are guarded by Seal.turn, the semaphore that serializes TPM access.
	lock     *os.File // lock file; nil after Close
	state    state
	password []byte                 // password of the keys and the NV index
	salts    map[seal.Handle][]byte // salt of each handle; nil forces a reload before the next operation
}

var (
	_ seal.Seal      = (*Seal)(nil)
	_ seal.Describer = (*Seal)(nil)
)

// Open opens the seal, and locks its state file until Close. If the file does not exist, Open
// generates new keys in the TPM.
//
// It returns seal.ErrInUse, seal.ErrPermissions, seal.ErrDevice, seal.ErrBusy, ErrAccess or
// ErrLockout. Creating a seal can also return ErrOwner, ErrFull or a *seal.UnsupportedError. An
// existing seal can return ErrFile, ErrOldFile, ErrOtherTPM or ErrBinding. With Config.Boot, an
// unapproved boot state is a *BootError.
func Open(cfg Config) (*Seal, error) {
	s, err := lock(cfg)
	if err != nil {
		return nil, err
	}
	err = s.withConn(func(c *conn) (err error) {
		c.sweep()
		if s.description, err = c.describe(); err != nil {
			return err
		}
		if err := c.setUp(); err != nil {
			return err
		}
		if err := c.load(); err != nil {
			return err
		}
		s.public, err = c.identityKey()
		return err
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open TPM %s with %s: %w", s.cfg.Device, cfg.File, err), s.Close())
	}
	return s, nil
}

// OpenScratch creates a temporary seal for testing the TPM, replacing any earlier temporary seal.
// Its state file is cfg.File+".scratch", so the regular seal is not affected. The caller must
// delete the temporary seal with Seal.Remove. The errors are those of Remove and Open.
func OpenScratch(cfg Config) (*Seal, error) {
	cfg.File, cfg.Boot = cfg.File+".scratch", nil
	if err := Remove(cfg); err != nil {
		return nil, err
	}
	return Open(cfg)
}

// Remove closes the seal and deletes it permanently. It returns the errors of Close and of the
// function Remove.
func (s *Seal) Remove() error { return errors.Join(s.Close(), Remove(s.cfg)) }

// Remove permanently deletes a seal's keys and NV index from the TPM, and then deletes the seal's
// files. The TPM's shared storage key is kept. A missing seal is not an error.
//
// It returns seal.ErrInUse if the seal is open, ErrOwner, ErrFile, ErrAccess, seal.ErrPermissions
// or seal.ErrDevice.
func Remove(cfg Config) error {
	s, err := lock(cfg)
	if err != nil {
		return err
	}
	if s.state, err = readState(cfg.File); err == nil {
		err = s.withConn(func(c *conn) error { return c.remove() })
	} else if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err == nil {
		err = os.Remove(s.lock.Name())
	}
	return errors.Join(err, s.Close())
}

// lock locks the state file, and returns a Seal whose state is not loaded yet.
func lock(cfg Config) (*Seal, error) {
	if err := os.MkdirAll(filepath.Dir(cfg.File), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(cfg.File+".lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	var info syscall.Stat_t // used to detect that Remove deleted the lock file after it was opened
	if syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil || syscall.Fstat(int(f.Fd()), &info) != nil ||
		info.Nlink == 0 {
		return nil, errors.Join(fmt.Errorf("%s: %w; stop the node first", cfg.File, seal.ErrInUse), f.Close())
	}
	return &Seal{
		cfg: cfg.withDefaults(), lock: f, turn: make(semaphore, 1), signing: make(semaphore, 1),
		wrapping: make(semaphore, 1), proving: make(semaphore, 1),
	}, nil
}

// Close implements seal.Seal. It waits for the TPM's current operation, and returns any error from
// closing the lock file. After Config.Timeout it returns seal.ErrDevice, and the seal closes when
// the operation ends. Closing a closed seal does nothing and returns nil.
func (s *Seal) Close() error {
	closed := make(chan error, 1)
	go func() { closed <- s.close() }()
	select {
	case err := <-closed:
		return err
	case <-time.After(s.cfg.Timeout):
		return fmt.Errorf("close seal: %w", seal.ErrDevice)
	}
}

func (s *Seal) close() error {
	s.turn <- struct{}{}
	defer s.turn.leave()
	if s.lock == nil {
		return nil
	}
	err := s.lock.Close()
	clear(s.password)
	clear(s.state.Password)
	s.lock, s.salts = nil, nil
	return err
}

// Kind implements seal.Seal.
func (*Seal) Kind() seal.Kind { return seal.TPM }

// Describe implements seal.Describer.
func (s *Seal) Describe() seal.Description { return s.description }

// Wrap implements seal.Seal with seal.FormatHMAC. It returns seal.ErrNoKey, seal.ErrTooLarge and
// the errors documented on the Seal type.
func (s *Seal) Wrap(ctx context.Context, h seal.Handle, plaintext, aad []byte) ([]byte, error) {
	if err := h.Check(); err != nil {
		return nil, err
	}
	return seal.WrapHMAC(s.mac(ctx, h), h, plaintext, aad)
}

// Unwrap implements seal.Seal. It returns seal.ErrNoKey, seal.ErrAuth and the errors documented on
// the Seal type.
func (s *Seal) Unwrap(ctx context.Context, h seal.Handle, ciphertext, aad []byte) ([]byte, error) {
	if err := h.Check(); err != nil {
		return nil, err
	}
	plaintext, err := seal.UnwrapHMAC(s.mac(ctx, h), h, ciphertext, aad)
	if !errors.Is(err, seal.ErrAuth) {
		return plaintext, err
	}
	// UnwrapHMAC returns seal.ErrAuth for a malformed ciphertext without checking that the key
	// exists. Check that here, because a missing key must be reported as seal.ErrNoKey.
	if keys, err := s.Keys(ctx); err != nil {
		return nil, err
	} else if !slices.Contains(keys, h) {
		return nil, fmt.Errorf("%s: %w", h, seal.ErrNoKey)
	}
	return nil, fmt.Errorf("%w; if it comes from another node's TPM, put this node's own data back, or %s",
		err, rejoinAdvice)
}

// mac returns the seal.MAC function for h. The function computes TPM2_HMAC with the wrapping key,
// over h's salt followed by the message.
func (s *Seal) mac(ctx context.Context, h seal.Handle) seal.MAC {
	return func(message []byte) ([]byte, error) {
		return call(ctx, s, s.wrapping, func(c *conn) ([]byte, error) {
			salt, ok := c.salts[h]
			if !ok {
				return nil, fmt.Errorf("%s: %w", h, seal.ErrNoKey)
			}
			return c.hmac(slices.Concat(salt, message))
		})
	}
}

func (c *conn) hmac(message []byte) ([]byte, error) {
	r, err := tpm2.Hmac{
		Handle: c.authorize(c.state.Wrapping, encryptBoth), Buffer: tpm2.TPM2BMaxBuffer{Buffer: message},
		HashAlg: tpm2.TPMAlgSHA256,
	}.Execute(c)
	if err != nil {
		return nil, asUnsupported("TPM2_HMAC", err)
	}
	return r.OutHMAC.Buffer, nil
}

// CreateKey implements seal.Seal. It writes to the TPM's flash memory once. It returns
// seal.ErrKeyExists, an error if the state file can't be written, and the errors documented on the
// Seal type.
func (s *Seal) CreateKey(ctx context.Context, h seal.Handle) error {
	salt := random(32)
	return s.change(ctx, h, func(salts map[seal.Handle][]byte) error {
		// This callback runs again after a TPM error. If h already has the salt generated above,
		// the first run succeeded and only the TPM's response was lost. Only a different salt means
		// that the key existed before.
		if old, ok := salts[h]; ok && !bytes.Equal(old, salt) {
			return fmt.Errorf("%s: %w", h, seal.ErrKeyExists)
		}
		salts[h] = salt
		return nil
	})
}

// DestroyKey implements seal.Seal. Afterward, the key can't be recovered even from an old copy of
// the state file. DestroyKey returns an error if the state file can't be written, and the errors
// documented on the Seal type.
func (s *Seal) DestroyKey(ctx context.Context, h seal.Handle) error {
	return s.change(ctx, h, func(salts map[seal.Handle][]byte) error {
		delete(salts, h)
		return nil
	})
}

// change calls the `edit` function on the table of salts, and stores the table if a handle was
// added or deleted.
func (s *Seal) change(ctx context.Context, h seal.Handle, edit func(map[seal.Handle][]byte) error) error {
	if err := h.Check(); err != nil {
		return err
	}
	_, err := call(ctx, s, s.wrapping, func(c *conn) (any, error) {
		salts := maps.Clone(c.salts)
		if err := edit(salts); err != nil || len(salts) == len(c.salts) {
			return nil, err
		}
		return nil, c.writeTable(salts)
	})
	return err
}

// Keys implements seal.Seal. It returns the errors documented on the Seal type.
func (s *Seal) Keys(ctx context.Context) ([]seal.Handle, error) {
	return call(ctx, s, s.wrapping, func(c *conn) ([]seal.Handle, error) {
		return slices.Sorted(maps.Keys(c.salts)), nil
	})
}

// Healthy implements seal.Seal. Even under load, the check waits for at most three operations: one
// each of signing, wrapping and attestation. Healthy returns the errors documented on the Seal
// type.
func (s *Seal) Healthy(ctx context.Context) error {
	_, err := call(ctx, s, nil, (*conn).identityKey)
	return err
}

// Identity implements seal.Seal.
func (s *Seal) Identity() crypto.Signer { return signer{s} }

type signer struct{ seal *Seal }

func (s signer) Public() crypto.PublicKey { return s.seal.public }

// Sign implements crypto.Signer. It returns seal.ErrDigest and the errors documented on the Seal
// type.
func (s signer) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if err := seal.CheckDigest(digest, opts); err != nil {
		return nil, err
	}
	digest = slices.Clone(digest) // copy, because the TPM operation may outlive this call
	return call(context.Background(), s.seal, s.seal.signing, func(c *conn) ([]byte, error) {
		r, err := tpm2.Sign{
			KeyHandle: c.authorize(c.state.Identity), Digest: tpm2.TPM2BDigest{Buffer: digest},
			Validation: tpm2.TPMTTKHashCheck{Tag: tpm2.TPMSTHashCheck, Hierarchy: tpm2.TPMRHNull},
		}.Execute(c)
		if err != nil {
			return nil, fmt.Errorf("sign: %w", err)
		}
		sig, err := r.Signature.Signature.ECDSA()
		if err != nil {
			return nil, err
		}
		return asn1.Marshal(struct{ R, S *big.Int }{
			new(big.Int).SetBytes(sig.SignatureR.Buffer), new(big.Int).SetBytes(sig.SignatureS.Buffer),
		})
	})
}
