package keyring

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

// RootSize is the length of a root key, in bytes.
const RootSize = 32

// ErrRoot means that a root key does not have RootSize bytes.
var ErrRoot = errors.New("not a root key")

// Root is the root key, which encrypts all keys in the keyring. Unsealed nodes have it in memory.
// It is stored as two encrypted copies. The Shamir shares held by the nodes unlock one copy. The
// shares held by people (the key holders) unlock the other.
type Root struct{ key secret.Bytes }

// RootID is a public fingerprint of a root key.
type RootID [8]byte

// String returns the fingerprint as 16 hex digits.
func (id RootID) String() string { return hex.EncodeToString(id[:]) }

// NewRoot generates a random root key.
func NewRoot() Root { return Root{key: secret.Random(RootSize)} }

// RootFrom returns key as a root key, and takes ownership of it. It returns ErrRoot if key is not
// RootSize bytes long.
func RootFrom(key secret.Bytes) (Root, error) {
	if key.Len() != RootSize {
		return Root{}, ErrRoot
	}
	return Root{key: key}, nil
}

// Format implements fmt.Formatter. It prints the fingerprint instead of the key.
func (r Root) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "root key %s %s", r.ID(), secret.Redacted) }

// LogValue implements slog.LogValuer.
func (r Root) LogValue() slog.Value { return slog.StringValue(fmt.Sprint(r)) }

// Valid reports whether r holds RootSize bytes. It is false for the zero Root, and stays true after
// Wipe.
func (r Root) Valid() bool { return r.key.Len() == RootSize }

// Bytes returns the bytes of the key. The slice shares r's memory.
func (r Root) Bytes() secret.Bytes { return r.key }

// Wipe overwrites the key in memory. See package secret for the copies that can remain.
func (r Root) Wipe() { r.key.Wipe() }

// ID returns the public fingerprint, or the zero RootID for the zero Root. It is derived with
// HKDF-SHA256 (RFC 5869), so it reveals nothing about the key.
func (r Root) ID() RootID {
	var id RootID
	b, err := derive(r.key, nil, "hizo/root/id/v1", len(id))
	if err != nil {
		return id // the zero Root has no fingerprint
	}
	copy(id[:], b.Reveal())
	return id
}

// BackupMAC returns the 32-byte HMAC-SHA256 (RFC 2104) of a backup's digest. The MAC key is derived
// from the given root key, so an attacker who knows only an older root key can't forge the MAC.
// BackupMAC returns ErrRoot if the root key is invalid.
func BackupMAC(root Root, cluster [16]byte, digest []byte) ([]byte, error) {
	if !root.Valid() {
		return nil, ErrRoot
	}
	key, err := derive(root.key, nil, "hizo/root/backup/v1", 32)
	if err != nil {
		return nil, err
	}
	defer key.Wipe()
	h := hmac.New(sha256.New, key.Reveal())
	h.Write(aad.Tuple("hizo/mac/backup/1", cluster[:], digest))
	return h.Sum(nil), nil
}

// Context is the additional authenticated data (AAD) of an encrypted root key. Decryption needs the
// same Context as encryption.
type Context struct {
	Cluster    [16]byte
	Generation uint32  // generation of the root key
	Deal       [8]byte // ID of the set of Shamir shares that unlocks the root key
}

func (c Context) aad(domain string) []byte {
	b := aad.AppendString(make([]byte, 0, 96), domain)
	b = aad.AppendBytes(b, c.Cluster[:])
	b = aad.AppendUint32(b, c.Generation)
	return aad.AppendBytes(b, c.Deal[:])
}

// derive derives n bytes from key with HKDF-SHA256 (RFC 5869).
func derive(key secret.Bytes, salt []byte, info string, n int) (secret.Bytes, error) {
	if key.Len() < 32 {
		return secret.Bytes{}, fmt.Errorf("derive %s: the key has %d bytes and needs 32", info, key.Len())
	}
	b, err := hkdf.Key(sha256.New, key.Reveal(), salt, info, n)
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("derive %s: %w", info, err)
	}
	return secret.New(b), nil
}

// deriveCipher returns AES-256-GCM under a key that is derived from `key`.
func deriveCipher(key secret.Bytes, salt []byte, info string) (*aesgcm.Cipher, error) {
	k, err := derive(key, salt, info, aesgcm.KeySize)
	if err != nil {
		return nil, err
	}
	defer k.Wipe()
	return aesgcm.New(k.Reveal())
}

// WrapForNodes encrypts the root key with AES-256-GCM, under a key derived from nodeSecret. That
// secret is reconstructed from the nodes' Shamir shares, and must have at least 32 bytes. The
// result has RootSize+aesgcm.Overhead bytes. WrapForNodes returns ErrRoot if the root key is
// invalid.
func WrapForNodes(nodeSecret secret.Bytes, root Root, ctx Context) ([]byte, error) {
	if !root.Valid() {
		return nil, ErrRoot
	}
	a, err := deriveCipher(nodeSecret, nil, "hizo/root/nodes/key/v1")
	if err != nil {
		return nil, err
	}
	return a.Seal(root.key.Reveal(), ctx.aad("hizo/root/nodes/v1")), nil
}

// OpenForNodes decrypts a result of WrapForNodes. It returns ErrAuth if the ciphertext was
// modified, or if nodeSecret or ctx does not match. It returns ErrRoot if the plaintext is not a
// root key. A nodeSecret shorter than 32 bytes is also an error.
func OpenForNodes(nodeSecret secret.Bytes, wrapped []byte, ctx Context) (Root, error) {
	a, err := deriveCipher(nodeSecret, nil, "hizo/root/nodes/key/v1")
	if err != nil {
		return Root{}, err
	}
	b, err := a.Open(wrapped, ctx.aad("hizo/root/nodes/v1"))
	if err != nil {
		return Root{}, fmt.Errorf("decrypt the root key with the nodes' shares: %w", err)
	}
	return RootFrom(secret.New(b))
}

// KeyHolderKey derives the HPKE key pair of the key holders, the people who hold unseal shares. The
// seed is the secret reconstructed from their Shamir shares, and must have at least 32 bytes. The
// cluster stores the public key, so that it can encrypt a new root key without asking for the
// shares.
func KeyHolderKey(seed secret.Bytes) (*hybrid.Key, error) { return hybrid.DeriveKey(seed) }

// SealForKeyHolders encrypts the root key with HPKE (RFC 9180) to the key holders' public key (see
// KeyHolderKey). The result has RootSize+hybrid.Overhead bytes. It returns ErrRoot if the root key
// is not Valid, and hybrid.ErrPublicKey if the public key is invalid.
func SealForKeyHolders(public []byte, root Root, ctx Context) ([]byte, error) {
	if !root.Valid() {
		return nil, ErrRoot
	}
	return hybrid.Seal(public, ctx.aad("hizo/root/operators/v1"), root.key.Reveal())
}

// OpenForKeyHolders decrypts a result of SealForKeyHolders. It returns hybrid.ErrOpen if the
// ciphertext was modified, or if seed or ctx does not match. It returns ErrRoot if the plaintext is
// not a root key, and passes on any error from KeyHolderKey.
func OpenForKeyHolders(seed secret.Bytes, sealed []byte, ctx Context) (Root, error) {
	key, err := KeyHolderKey(seed)
	if err != nil {
		return Root{}, err
	}
	b, err := key.Open(sealed, ctx.aad("hizo/root/operators/v1"))
	if err != nil {
		return Root{}, fmt.Errorf("decrypt the root key with the key holders' shares: %w", err)
	}
	return RootFrom(b)
}

// SealRootTo encrypts the root key to another cluster member's ephemeral public key, with HPKE (RFC
// 9180). The `node` argument is the member's ID. The result has RootSize+hybrid.Overhead bytes. It
// returns ErrRoot if the root key is not Valid, and hybrid.ErrPublicKey if the public key is
// invalid.
func SealRootTo(public []byte, root Root, ctx Context, node string) ([]byte, error) {
	if !root.Valid() {
		return nil, ErrRoot
	}
	return hybrid.Seal(public, aad.AppendString(ctx.aad("hizo/root/handover/v1"), node), root.key.Reveal())
}

// OpenRoot decrypts a result of SealRootTo. It returns hybrid.ErrOpen if the ciphertext was
// modified, or if the key, ctx or node argument does not match. It returns ErrRoot if the plaintext
// is not a root key.
func OpenRoot(key *hybrid.Key, sealed []byte, ctx Context, node string) (Root, error) {
	b, err := key.Open(sealed, aad.AppendString(ctx.aad("hizo/root/handover/v1"), node))
	if err != nil {
		return Root{}, fmt.Errorf("decrypt the root key from another node: %w", err)
	}
	return RootFrom(b)
}
