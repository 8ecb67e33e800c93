// Package keyring holds the cluster's keys. There is one key for each purpose and generation, and
// the root key encrypts ("wraps") all of them:
//
//	root key
//	  └ HKDF → wrapping key ─ AES-256-GCM ─> WrappedKey (replicated)
//	                                            └ 32 random bytes; HKDF derives one key for each use:
//	                                                 Seal and Open, MAC, Fingerprint, HPKE, Derive
//
// The AAD of a wrapped key consists of the cluster ID, the purpose, the key's generation and the
// root key's generation. A Keyring decrypts a wrapped key on first use and keeps it in memory.
// Close wipes the keys. The copies inside crypto/aes can't be wiped.
//
// All methods may be called concurrently.
package keyring

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"strings"
	"sync"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/aesgcm"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

// These constants name the purposes of the cluster's keys. In addition, each vault has its own key.
// The Vault function returns the purpose string for that key.
const (
	Audit       = "audit"       // key for the encrypted parts of audit records
	AuditHPKE   = "audit-hpke"  // key pair with which a sealed node encrypts its audit records
	MAC         = "mac"         // key that authenticates stored objects such as users and tokens
	Password    = "password"    // key that encrypts password hashes
	Fingerprint = "fingerprint" // key for keyed digests (fingerprints) of requests
	CA          = "ca"          // key that encrypts the private key of the cluster's CA
	Gossip      = "gossip"      // key that encrypts gossip traffic (memberlist)
	Pipeline    = "pipeline"    // base key from which the key pairs of pipelines are derived
)

const vaultPrefix = "vault/"

// Vault returns the purpose of the named vault's key: "vault/NAME".
func Vault(name string) string { return vaultPrefix + name }

var (
	// ErrAuth is aesgcm.ErrAuth: a ciphertext or a wrapped key failed authentication.
	ErrAuth = aesgcm.ErrAuth
	// ErrNoKey means that the key does not exist: it was never generated, or it was retired or
	// destroyed.
	ErrNoKey = errors.New("no such key in the keyring")
	// ErrClosed means that the keyring was closed, because the node was sealed.
	ErrClosed = errors.New("the keyring is closed: the node is sealed")
	// ErrOtherRoot means that a key was wrapped with one generation of the root key, but this
	// keyring uses another. That happens briefly during a root key rotation, while a node still has
	// the old keyring. ErrOtherRoot wraps ErrAuth.
	ErrOtherRoot = fmt.Errorf("the keyring belongs to another generation of the root key: %w", ErrAuth)
	// ErrMAC means that an object was modified, or was not created by this cluster.
	ErrMAC = errors.New("the object's MAC is wrong: it was changed outside the cluster")
	// ErrPurpose means that a purpose is unknown.
	ErrPurpose = errors.New("unknown key purpose")
)

// CheckPurpose returns ErrPurpose if purpose is invalid. The valid purposes are this package's
// constants, and Vault(name) for a name of 1 to 255 bytes.
func CheckPurpose(purpose string) error {
	switch purpose {
	case Audit, AuditHPKE, MAC, Password, Fingerprint, CA, Gossip, Pipeline:
		return nil
	}
	if name, ok := strings.CutPrefix(purpose, vaultPrefix); ok && name != "" && len(name) <= 255 {
		return nil
	}
	return ErrPurpose
}

// WrappedKey is a key encrypted under the root key, as it is stored and replicated.
type WrappedKey struct {
	Purpose        string
	Generation     uint32
	RootGeneration uint32
	Ciphertext     []byte // the encrypted key: 32 bytes plus aesgcm.Overhead
}

// Loader looks up a wrapped key in the replicated state. It returns ErrNoKey if there is none. It
// must be safe for concurrent use.
type Loader func(purpose string, generation uint32) (WrappedKey, error)

// Static returns a Loader that serves only the given keys. Use it for keys that are not in the
// replicated state yet, for example during cluster initialization.
func Static(keys ...WrappedKey) Loader {
	return func(purpose string, generation uint32) (WrappedKey, error) {
		for _, k := range keys {
			if k.Purpose == purpose && k.Generation == generation {
				return k, nil
			}
		}
		return WrappedKey{}, ErrNoKey
	}
}

// Keyring decrypts keys on demand and caches them in memory. It is safe for concurrent use.
//
// Every method that uses an existing key can return these key lookup errors:
//   - ErrClosed after Close
//   - ErrPurpose for an unknown purpose
//   - ErrNoKey, or another error from the Loader
//   - ErrOtherRoot or ErrAuth if the key can't be unwrapped
type Keyring struct {
	cluster [16]byte
	rootGen uint32
	load    Loader
	wrap    *aesgcm.Cipher // key-wrapping cipher, derived from the root key

	mu   sync.RWMutex
	keys map[keyID]*key // cache of decrypted keys; nil after Close
}

type keyID struct {
	purpose    string
	generation uint32
}

// key is a decrypted key, together with its derived subkeys.
type key struct {
	raw    secret.Bytes
	aead   *aesgcm.Cipher
	salted salted

	macs sync.Pool // pool of keyed HMAC states, which cost more to create than to use
	fps  sync.Pool

	hpke func() (*hybrid.Key, error)
}

// Open returns the keyring for a root key, or ErrRoot if the root key is invalid. The caller may
// wipe the root key afterward. Open decrypts nothing, so a wrong root key shows up only later, as
// ErrAuth.
func Open(root Root, rootGeneration uint32, cluster [16]byte, load Loader) (*Keyring, error) {
	wrap, err := wrapper(root)
	if err != nil {
		return nil, err
	}
	return &Keyring{
		cluster: cluster, rootGen: rootGeneration, load: load, wrap: wrap,
		keys: make(map[keyID]*key),
	}, nil
}

func wrapper(root Root) (*aesgcm.Cipher, error) {
	if !root.Valid() {
		return nil, ErrRoot
	}
	return deriveCipher(root.key, nil, "hizo/keyring/wrap/v1")
}

// Cluster returns the cluster that the keyring belongs to.
func (kr *Keyring) Cluster() [16]byte { return kr.cluster }

// RootGeneration returns the generation of the root key that opened the keyring.
func (kr *Keyring) RootGeneration() uint32 { return kr.rootGen }

// Close wipes the keys. Calls in progress that have already looked up their key finish normally.
// Later calls return ErrClosed.
func (kr *Keyring) Close() {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	for _, k := range kr.keys {
		k.raw.Wipe()
	}
	kr.keys = nil
}

// Forget wipes a key and removes it from the cache. Call it when the key's generation has been
// retired.
func (kr *Keyring) Forget(purpose string, generation uint32) {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	id := keyID{purpose, generation}
	if k, ok := kr.keys[id]; ok {
		k.raw.Wipe()
		delete(kr.keys, id)
	}
}

func wrapAAD(cluster [16]byte, purpose string, generation, rootGen uint32) []byte {
	b := aad.AppendString(make([]byte, 0, 96+len(purpose)), "hizo/keyring/key/v1")
	b = aad.AppendBytes(b, cluster[:])
	b = aad.AppendString(b, purpose)
	b = aad.AppendUint32(b, generation)
	return aad.AppendUint32(b, rootGen)
}

// Generate creates a random 32-byte key and returns it wrapped. The keyring can use the key only
// after the caller has stored it where the Loader finds it. The possible errors are ErrPurpose and
// ErrClosed.
func (kr *Keyring) Generate(purpose string, generation uint32) (WrappedKey, error) {
	if err := CheckPurpose(purpose); err != nil {
		return WrappedKey{}, err
	}
	if kr.isClosed() {
		return WrappedKey{}, ErrClosed
	}
	raw := secret.Random(32)
	defer raw.Wipe()
	return WrappedKey{
		Purpose: purpose, Generation: generation, RootGeneration: kr.rootGen,
		Ciphertext: kr.wrap.Seal(raw.Reveal(), wrapAAD(kr.cluster, purpose, generation, kr.rootGen)),
	}, nil
}

func (kr *Keyring) isClosed() bool {
	kr.mu.RLock()
	defer kr.mu.RUnlock()
	return kr.keys == nil
}

func (kr *Keyring) unwrap(w WrappedKey) (secret.Bytes, error) {
	if kr.isClosed() {
		return secret.Bytes{}, ErrClosed
	}
	if w.RootGeneration != kr.rootGen {
		return secret.Bytes{}, fmt.Errorf("key %s/%d is wrapped by root generation %d, this keyring has %d: %w",
			w.Purpose, w.Generation, w.RootGeneration, kr.rootGen, ErrOtherRoot)
	}
	raw, err := kr.wrap.Open(w.Ciphertext, wrapAAD(kr.cluster, w.Purpose, w.Generation, w.RootGeneration))
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("open key %s/%d: %w", w.Purpose, w.Generation, err)
	}
	if len(raw) != 32 {
		return secret.Bytes{}, fmt.Errorf("open key %s/%d: %w", w.Purpose, w.Generation, ErrAuth)
	}
	return secret.New(raw), nil
}

// RewrapAll wraps the given keys under a new root key, and returns them in the same order. The keys
// themselves do not change, so existing ciphertexts stay readable.
//
// It returns ErrRoot if root is not Valid, ErrClosed after Close, and ErrOtherRoot or ErrAuth if
// any key can't be unwrapped.
func (kr *Keyring) RewrapAll(keys []WrappedKey, root Root, rootGeneration uint32) ([]WrappedKey, error) {
	wrap, err := wrapper(root)
	if err != nil {
		return nil, err
	}
	out := make([]WrappedKey, len(keys))
	for i, w := range keys {
		if out[i], err = kr.rewrap(w, wrap, rootGeneration); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (kr *Keyring) rewrap(w WrappedKey, wrap *aesgcm.Cipher, rootGeneration uint32) (WrappedKey, error) {
	raw, err := kr.unwrap(w)
	if err != nil {
		return WrappedKey{}, err
	}
	defer raw.Wipe()
	w.RootGeneration = rootGeneration
	w.Ciphertext = wrap.Seal(raw.Reveal(), wrapAAD(kr.cluster, w.Purpose, w.Generation, rootGeneration))
	return w, nil
}

// get returns a decrypted key.
func (kr *Keyring) get(purpose string, generation uint32) (*key, error) {
	id := keyID{purpose, generation}
	kr.mu.RLock()
	k, closed := kr.keys[id], kr.keys == nil
	kr.mu.RUnlock()
	if k != nil {
		return k, nil
	}
	if closed {
		return nil, ErrClosed
	}
	if err := CheckPurpose(purpose); err != nil {
		return nil, err
	}
	w, err := kr.load(purpose, generation) // load without the lock, because the Loader may read the disk
	if err != nil {
		return nil, fmt.Errorf("key %s/%d: %w", purpose, generation, err)
	}
	if w.Purpose != purpose || w.Generation != generation {
		return nil, fmt.Errorf("key %s/%d: the state holds %s/%d there: %w", purpose, generation, w.Purpose,
			w.Generation, ErrAuth)
	}
	secret.Do(func() {
		var raw secret.Bytes
		if raw, err = kr.unwrap(w); err == nil {
			k, err = newKey(raw)
		}
	})
	if err != nil {
		return nil, err
	}
	kr.mu.Lock()
	defer kr.mu.Unlock()
	if kr.keys == nil {
		k.raw.Wipe()
		return nil, ErrClosed
	}
	if first, ok := kr.keys[id]; ok { // another goroutine cached this key in the meantime
		k.raw.Wipe()
		return first, nil
	}
	kr.keys[id] = k
	return k, nil
}

// newKey returns a key for the given key material, and takes ownership of raw.
func newKey(raw secret.Bytes) (*key, error) {
	a, err := deriveCipher(raw, nil, "hizo/key/encrypt/v1")
	if err != nil {
		return nil, err
	}
	k := &key{raw: raw, aead: a}
	for _, use := range []struct {
		pool *sync.Pool
		info string
	}{{&k.macs, "hizo/key/mac/v1"}, {&k.fps, "hizo/key/fingerprint/v1"}} {
		sub, err := derive(raw, nil, use.info, 32)
		if err != nil {
			return nil, err
		}
		use.pool.New = func() any { return hmac.New(sha256.New, sub.Reveal()) }
	}
	// Derive the seed of the HPKE key pair now. The pair itself is created only on first use, and
	// by then the raw key may have been wiped.
	seed, err := derive(raw, nil, "hizo/key/hpke/v1", 32)
	if err != nil {
		return nil, err
	}
	if k.salted.base, err = derive(raw, nil, "hizo/key/salted/v1", 32); err != nil {
		return nil, err
	}
	k.hpke = sync.OnceValues(func() (*hybrid.Key, error) { return hybrid.DeriveKey(seed) })
	return k, nil
}

// Seal encrypts plaintext with AES-256-GCM and binds it to aad (see package aad). The result is
// aesgcm.Overhead bytes longer than plaintext. The caller must not use one key for more than 2^31
// calls. SealSalted has no such limit. For errors, see Keyring.
func (kr *Keyring) Seal(purpose string, generation uint32, plaintext, aad []byte) ([]byte, error) {
	k, err := kr.get(purpose, generation)
	if err != nil {
		return nil, err
	}
	return k.aead.Seal(plaintext, aad), nil
}

// Open decrypts a result of Seal into a new slice. It returns ErrAuth if the ciphertext was
// modified, or was encrypted with a different purpose, generation or aad. For other errors, see
// Keyring.
func (kr *Keyring) Open(purpose string, generation uint32, ciphertext, aad []byte) ([]byte, error) {
	k, err := kr.get(purpose, generation)
	if err != nil {
		return nil, err
	}
	return k.aead.Open(ciphertext, aad)
}

// HPKE returns the HPKE key pair derived from a key (RFC 9180, section 7.1.3). For errors, see
// Keyring.
func (kr *Keyring) HPKE(purpose string, generation uint32) (*hybrid.Key, error) {
	k, err := kr.get(purpose, generation)
	if err != nil {
		return nil, err
	}
	return k.hpke()
}

// Derive derives n bytes from a key with HKDF-SHA256 (RFC 5869). The label names what the bytes are
// used for, for example "memberlist". The caller wipes the result. It is an error if n exceeds
// 8160. For other errors, see Keyring.
func (kr *Keyring) Derive(purpose string, generation uint32, label string, n int) (secret.Bytes, error) {
	for {
		k, err := kr.get(purpose, generation)
		if err != nil {
			return secret.Bytes{}, err
		}
		if sub, ok, err := kr.deriveFrom(k, keyID{purpose, generation}, label, n); ok {
			return sub, err
		}
		// Forget or Close wiped the key after kr.get returned it. Retry the loop. The next call to
		// kr.get either reloads the key or returns ErrClosed.
	}
}

func (kr *Keyring) deriveFrom(k *key, id keyID, label string, n int) (sub secret.Bytes, ok bool, err error) {
	kr.mu.RLock()
	defer kr.mu.RUnlock()
	if kr.keys[id] != k {
		return secret.Bytes{}, false, nil
	}
	sub, err = derive(k.raw, nil, "hizo/key/derive/v1/"+label, n)
	return sub, true, err
}

// MACSize is the length of a MAC, in bytes.
const MACSize = sha256.Size

// MAC computes the authentication tag of a stored object, such as a user or a token. The tag is the
// HMAC-SHA256 (RFC 2104) of the tuple (domain, cluster, body), encoded as in package aad. It has
// MACSize bytes. For errors, see Keyring.
func (kr *Keyring) MAC(generation uint32, domain string, body []byte) ([]byte, error) {
	k, err := kr.get(MAC, generation)
	if err != nil {
		return nil, err
	}
	return kr.hmac(&k.macs, domain, body, make([]byte, 0, MACSize)), nil
}

// VerifyMAC checks a result of MAC in constant time. It returns ErrMAC if mac does not match. For
// other errors, see Keyring.
func (kr *Keyring) VerifyMAC(generation uint32, domain string, body, mac []byte) error {
	k, err := kr.get(MAC, generation)
	if err != nil {
		return err
	}
	var buf [MACSize]byte
	if !hmac.Equal(kr.hmac(&k.macs, domain, body, buf[:0]), mac) {
		return ErrMAC
	}
	return nil
}

// FingerprintSize is the length of a fingerprint, in bytes.
const FingerprintSize = 16

// Fingerprint returns a keyed digest of body: HMAC-SHA256 (RFC 2104), truncated to FingerprintSize
// bytes. Within one generation and domain, equal bodies have equal fingerprints. An attacker
// without the key can't recover a body from its fingerprint by guessing. For errors, see Keyring.
func (kr *Keyring) Fingerprint(generation uint32, domain string, body []byte) ([]byte, error) {
	k, err := kr.get(Fingerprint, generation)
	if err != nil {
		return nil, err
	}
	return kr.hmac(&k.fps, domain, body, make([]byte, 0, sha256.Size))[:FingerprintSize], nil
}

// hmac computes the HMAC of the tuple (domain, cluster, body), encoded as in package aad. It writes
// the parts one by one, to avoid copying body.
func (kr *Keyring) hmac(pool *sync.Pool, domain string, body, dst []byte) []byte {
	h := pool.Get().(hash.Hash)
	defer pool.Put(h)
	h.Reset()
	var head [128]byte
	b := aad.AppendString(head[:0], domain)
	b = aad.AppendBytes(b, kr.cluster[:])
	b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
	h.Write(b)
	h.Write(body)
	return h.Sum(dst)
}
