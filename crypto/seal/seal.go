// Package seal is the interface to a node's seal: the device with the node's keys, usually an HSM.
// A seal encrypts ("wraps") small secrets under keys that never leave it, and signs as the node.
//
// There are four implementations. Package pkcs11 uses any device that has a PKCS#11 library,
// package tpm uses a TPM 2.0, package cluster/cloud/kms uses a cloud KMS, and package software uses
// a file (for development). All pass the tests of package sealtest.
package seal

import (
	"context"
	"crypto"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/secret"
)

// Kind names a seal implementation. The cluster stores the Kind of each member's seal.
type Kind string

// The kinds of seals.
const (
	PKCS11   Kind = "pkcs11"
	TPM      Kind = "tpm"
	AWSKMS   Kind = "aws-kms"
	GCPKMS   Kind = "gcp-kms"
	Software Kind = "software"
)

// Handle is the name of a key in the seal: 1 to 64 characters of a-z, 0-9 and '-'.
type Handle string

// Local is the handle of the key that encrypts a node's own small files (see WriteFile).
const Local Handle = "local"

// ShareHandle returns the name of the key that encrypts the node's Shamir share. The `deal`
// argument is the ID of the share set, that is, of the shares that were generated together with
// this node's share.
func ShareHandle(deal [8]byte) Handle { return Handle("share-" + hex.EncodeToString(deal[:])) }

// Check returns ErrHandle if h is not a valid name.
func (h Handle) Check() error {
	if len(h) == 0 || len(h) > 64 {
		return ErrHandle
	}
	for i := range len(h) {
		if c := h[i]; (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
			return ErrHandle
		}
	}
	return nil
}

// MaxPlaintext is the maximum length of a plaintext for Wrap, in bytes.
const MaxPlaintext = 64 << 10

var (
	// ErrNoKey means that the seal has no key with this name.
	ErrNoKey = errors.New("the seal has no key with this name")
	// ErrKeyExists means that the seal already has a key with this name.
	ErrKeyExists = errors.New("the seal already has a key with this name")
	// ErrAuth means that a ciphertext was modified, or was created with another key or aad.
	ErrAuth = errors.New("the wrapped data does not authenticate: it was changed, or made under another key or for another purpose; check that the HSM and the data directory belong to the same node")
	// ErrDevice means that the HSM is unreachable or has failed. The next call reconnects.
	ErrDevice = errors.New("the HSM does not respond; check that it is connected and that its service is running")
	// ErrBusy means that the HSM works, but is too overloaded to serve this call in time.
	ErrBusy = errors.New(
		"the HSM is busy; try again, and compare its load with the speed that `hizod check --token` measures")
	// ErrPIN means that the token rejected the PIN. The seal does not retry, because tokens lock
	// after a few attempts.
	ErrPIN = errors.New("the token rejected the PIN; correct the PIN file and restart the node")
	// ErrNoToken means that no token has the configured label or serial number.
	ErrNoToken = errors.New(
		"no token with this label or serial number; check the configuration, and that the token is initialized")
	// ErrExtractable means that the HSM would allow a key to be exported.
	ErrExtractable = errors.New("the token has marked this key as extractable or not sensitive, so Hizo does not use it; initialize a new token for this node")
	// ErrAmbiguous means that a token has two keys with the same name, or that two tokens match the
	// configuration.
	ErrAmbiguous = errors.New("more than one match")
	// ErrIdentity means that the HSM does not have the node's identity key. Either a different HSM
	// is connected, or the HSM has lost its keys.
	ErrIdentity = errors.New("the HSM does not have this node's identity key; connect the node's own HSM, or correct the section seal of the configuration")
	// ErrPermissions means that other users could read a file with a key or PIN.
	ErrPermissions = errors.New("other users may read this file; make the node's user its owner, and set mode 0600")
	// ErrInUse means that another process uses the key file.
	ErrInUse = errors.New("another process uses this seal")
	// ErrHandle means that a Handle is not a valid name.
	ErrHandle = errors.New("a key's name has 1 to 64 characters of a-z, 0-9 and '-'")
	// ErrTooLarge means that a plaintext is longer than MaxPlaintext.
	ErrTooLarge = fmt.Errorf("a seal wraps at most %d bytes", MaxPlaintext)
	// ErrClosed means that the seal was closed.
	ErrClosed = errors.New("the seal is closed")
)

// Seal is an HSM or a substitute for one. It is safe for concurrent use. Methods return when their
// context is done, even if the HSM is still working.
//
// In addition to the errors documented on each method, every method that takes a context can return
// these common errors: ErrClosed, ErrDevice, ErrBusy, the context's error, or an error specific to
// the device. Every method that takes a Handle can return ErrHandle. Package sealtest checks that
// all implementations behave alike.
type Seal interface {
	// Kind returns the kind of the seal.
	Kind() Kind

	// Identity returns the node's identity key, which signs TLS handshakes and audit checkpoints.
	// It is a P-256 key and signs SHA-256 digests. It is created when the seal is opened for the
	// first time.
	Identity() crypto.Signer

	// CreateKey generates a non-exportable wrapping key named h. It returns ErrKeyExists if the
	// name is taken, or an *UnsupportedError if the device can't hold such a key.
	CreateKey(ctx context.Context, h Handle) error

	// Wrap encrypts up to MaxPlaintext bytes with the key named h, and binds them to aad. The
	// result is OverheadAES or OverheadHMAC bytes longer than plaintext, depending on the type of
	// the key. Wrap can return ErrNoKey or ErrTooLarge.
	Wrap(ctx context.Context, h Handle, plaintext, aad []byte) ([]byte, error)

	// Unwrap decrypts a result of Wrap. It returns ErrNoKey if there is no key named h. It returns
	// ErrAuth if the ciphertext was modified, or was created with a different key or aad.
	Unwrap(ctx context.Context, h Handle, ciphertext, aad []byte) ([]byte, error)

	// DestroyKey deletes a key permanently. A missing key is not an error.
	DestroyKey(ctx context.Context, h Handle) error

	// Keys returns the sorted handles of all wrapping keys. It returns only the common errors
	// documented on the Seal interface.
	Keys(ctx context.Context) ([]Handle, error)

	// Healthy returns nil if the HSM works, and otherwise an error such as ErrDevice.
	Healthy(ctx context.Context) error

	// Close releases the device, and returns an error if that fails. Later operations return
	// ErrClosed.
	Close() error
}

// Describer is a seal that can describe its device.
type Describer interface {
	// Describe returns the description without contacting the device.
	Describe() Description
}

// Description identifies a seal's device for display. It holds nothing secret.
type Description struct {
	Name    string // device name, such as "token hizo-n1" or "TPM /dev/tpmrm0"
	Product string // vendor and model, as the device reports them
	Version string
}

// UnsupportedError means that the HSM lacks a capability that a node needs. Retrying does not help.
type UnsupportedError struct {
	Lacks string // missing capability, such as "P-256 keys" or "HMAC-SHA-256"
	Err   error  // the HSM's own error
}

// Error names the missing capability and the HSM's own error.
func (e *UnsupportedError) Error() string {
	return fmt.Sprintf("the HSM can't keep a node's keys: it lacks %s (%v); docs/operate/hsm.md lists tokens that can",
		e.Lacks, e.Err)
}

// Unwrap returns e.Err.
func (e *UnsupportedError) Unwrap() error { return e.Err }

// EnsureKey creates the key named h if it does not exist yet. It returns the errors of
// Seal.CreateKey, except ErrKeyExists.
func EnsureKey(ctx context.Context, s Seal, h Handle) error {
	if err := s.CreateKey(ctx, h); err != nil && !errors.Is(err, ErrKeyExists) {
		return err
	}
	return nil
}

func fileAAD(name string) []byte { return aad.Tuple("hizo/seal/file/v1", []byte(name)) }

// WriteFile encrypts the `record` bytes with the Local key, and atomically writes the result to
// path with mode 0600. It creates the key if necessary. The `name` argument is authenticated with
// the data, so that ReadFile detects a file that was swapped for another one. ReadFile can't detect
// a rollback to an older version of the same file.
//
// WriteFile returns ErrTooLarge if the data is longer than MaxPlaintext. It also returns errors
// from the seal and from durable.WriteFile.
func WriteFile(ctx context.Context, s Seal, path, name string, record []byte) error {
	if err := EnsureKey(ctx, s, Local); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	b, err := s.Wrap(ctx, Local, record, fileAAD(name))
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return durable.WriteFile(path, b)
}

// ReadFile decrypts a file that WriteFile wrote. It returns fs.ErrNotExist if the file is missing.
// It returns ErrAuth if the file was modified, or was written with a different seal or `name`
// argument. Other errors come from the seal or from package os.
func ReadFile(ctx context.Context, s Seal, path, name string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if info.Size() > MaxRecord {
		return nil, fmt.Errorf("read %s: %w", path, ErrAuth)
	}
	b := make([]byte, info.Size())
	if n, err := f.ReadAt(b, 0); n < len(b) {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	record, err := s.Unwrap(ctx, Local, b, fileAAD(name))
	if errors.Is(err, ErrNoKey) {
		err = errors.Join(ErrAuth, err) // the Local key is missing, so another seal wrote the file
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return record, nil
}

// maxSecretFile is the maximum size of PIN and key files, in bytes.
const maxSecretFile = 4 << 20

// CheckSecretMode returns ErrPermissions unless `mode`, the mode of the file at path, is that of a
// pipe, or of a regular file without permissions for group or others.
func CheckSecretMode(path string, mode fs.FileMode) error {
	switch {
	case mode&fs.ModeNamedPipe != 0:
	case !mode.IsRegular():
		return fmt.Errorf("%s is neither a file nor a pipe: %w", path, ErrPermissions)
	case mode.Perm()&0o077 != 0:
		return fmt.Errorf("%s has mode %04o: %w", path, mode.Perm(), ErrPermissions)
	}
	return nil
}

// ReadSecretFile reads a PIN or key of at most 4 MiB. The caller must wipe the result.
//
// The path must be a pipe, such as /dev/fd/3, or a private regular file. A file is private if this
// user or root owns it, and it has no permissions for group or others. For any other file,
// ReadSecretFile returns ErrPermissions. It also returns errors from package os, such as
// fs.ErrNotExist.
func ReadSecretFile(path string) (secret.Bytes, error) {
	f, err := os.Open(path)
	if err != nil {
		return secret.Bytes{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return secret.Bytes{}, err
	}
	if err := CheckSecretMode(path, info.Mode()); err != nil {
		return secret.Bytes{}, err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && info.Mode().IsRegular() && st.Uid != 0 &&
		int(st.Uid) != os.Geteuid() {
		return secret.Bytes{}, fmt.Errorf("%s belongs to user %d: %w", path, st.Uid, ErrPermissions)
	}
	b := make([]byte, 0, max(512, min(info.Size(), maxSecretFile)+1))
	for {
		n, err := f.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		if err == io.EOF {
			return secret.New(b), nil
		}
		if err == nil && len(b) > maxSecretFile {
			err = fmt.Errorf("%s is larger than %d bytes", path, maxSecretFile)
		}
		if err != nil {
			clear(b)
			return secret.Bytes{}, err
		}
		if len(b) == cap(b) {
			grown := append(make([]byte, 0, 2*cap(b)), b...)
			clear(b)
			b = grown
		}
	}
}

// ErrDigest means that an identity key was asked to sign something other than a SHA-256 digest.
var ErrDigest = errors.New("identity keys sign SHA-256 digests only")

// CheckDigest returns nil if opts selects SHA-256 and the digest has 32 bytes, and ErrDigest
// otherwise. Every seal calls it before signing, because HSMs handle other digest lengths
// inconsistently.
func CheckDigest(digest []byte, opts crypto.SignerOpts) error {
	if opts == nil || opts.HashFunc() != crypto.SHA256 || len(digest) != crypto.SHA256.Size() {
		return ErrDigest
	}
	return nil
}
