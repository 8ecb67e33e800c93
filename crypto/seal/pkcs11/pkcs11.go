// Package pkcs11 implements seal.Seal with a PKCS#11 token, such as an HSM. It uses the crypto11
// library.
//
// Keys are generated in the token with the attributes "sensitive" and "not extractable", which the
// seal verifies before it uses a key. A wrapping key is either an HMAC-SHA-256 key or an AES-GCM
// key. Each type has its own ciphertext format (see package seal). Open tests which types the token
// supports.
//
// After any error that the caller did not cause, the seal reconnects to the token. It tries once
// within the failed call, and again on each later call until it succeeds. It stops trying after a
// rejected PIN, because tokens lock after a few failed logins. A token with a different serial
// number or identity key is never used.
//
// A call that hangs in the PKCS#11 module can't be interrupted. The caller gets seal.ErrDevice
// after Config.Timeout.
//
// All seals in a process share one instance of a PKCS#11 module. The SOFTHSM2_CONF setting of the
// first seal therefore applies to all of them. A second seal on the same token shares the first
// seal's login, so its PIN is not checked.
package pkcs11

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// Config selects an HSM token and configures how it is used.
type Config struct {
	Module      string // path of the PKCS#11 library
	TokenLabel  string // set the label, the serial number or both; exactly one token must match
	TokenSerial string
	PINFile     string // file with the PIN (mode 0600), or a pipe such as /dev/fd/3; read once by Open

	// RejectionFile is the path of a file that records that the token rejected a PIN, so that Open
	// does not try the same PIN again. The file reveals nothing about the PIN. If RejectionFile is
	// empty, every Open tries the PIN.
	RejectionFile string
	// Identity is the expected seal.Fingerprint of the identity key. If the token has a different
	// key or no key, Open returns seal.ErrIdentity and creates nothing. If Identity is empty, Open
	// accepts any existing key, or generates a new one.
	Identity string

	// KeyPrefix is the first part of all keys' labels. With different prefixes, nodes can share a
	// token. Default "hizo/".
	KeyPrefix string
	// Timeout limits one operation, including the wait for a free session. Default 10 s.
	Timeout time.Duration
	// MaxSessions is the maximum number of concurrent operations. The default is 8 and the minimum
	// is 2. Signing may use at most a quarter of the sessions, so that signing can't starve other
	// operations.
	MaxSessions int
}

func (c Config) signSessions() int { return max(1, c.MaxSessions/4) }

func (c Config) token() string {
	var by []string
	if c.TokenLabel != "" {
		by = append(by, fmt.Sprintf("label %q", c.TokenLabel))
	}
	if c.TokenSerial != "" {
		by = append(by, fmt.Sprintf("serial %q", c.TokenSerial))
	}
	return "token with " + strings.Join(by, " and ")
}

// Seal implements seal.Seal with a PKCS#11 token.
//
// Besides the common errors of seal.Seal, any operation can return:
//   - seal.ErrPIN or seal.ErrIdentity, after a reconnect
//   - seal.ErrAmbiguous or seal.ErrExtractable, for an unusable key
//   - seal.ErrBusy or seal.ErrDevice, after Config.Timeout
//   - a *seal.UnsupportedError
type Seal struct {
	cfg                Config
	calls              callRunner
	signatures, keyOps semaphore

	// The following fields are set by Open.
	identity    *signer
	serial      string
	description seal.Description

	// The `objects` lock is held exclusively while a key is created or destroyed. The lock prevents
	// two keys from getting the same label. It also keeps searches from running during such a
	// change, which would make them fail with CKR_GENERAL_ERROR in SoftHSM 2.6.1.
	objects sync.RWMutex
	can     capabilities // key types that the token supports; guarded by the objects lock

	mu      sync.Mutex
	pin     string // can't be wiped, because miekg/pkcs11 requires the PIN as a string
	conn    *connection
	closing <-chan struct{} // closed once the previous connection has shut down
	fatal   error           // permanent error that prevents reconnecting
}

var _ interface {
	seal.Seal
	seal.Describer
} = (*Seal)(nil)

// Open logs in to the token and tests its capabilities. It generates the identity key if the token
// has none. Open times out after three times Config.Timeout.
//
// It returns ErrConfig, ErrFull, a *seal.UnsupportedError, an error of seal.ReadSecretFile for the
// PIN file, seal.ErrPIN, seal.ErrNoToken, seal.ErrAmbiguous, seal.ErrIdentity, seal.ErrExtractable,
// seal.ErrBusy or seal.ErrDevice.
func Open(cfg Config) (*Seal, error) {
	pin, err := cfg.load()
	if err != nil {
		return nil, err
	}
	return openWithPIN(cfg, pin)
}

// load fills in the defaults, checks the configuration and reads the PIN.
func (c *Config) load() (pin string, err error) {
	if c.KeyPrefix == "" {
		c.KeyPrefix = "hizo/"
	}
	if c.Timeout == 0 {
		c.Timeout = 10 * time.Second
	}
	if c.MaxSessions == 0 {
		c.MaxSessions = 8
	}
	switch {
	case c.Module == "":
		return "", fmt.Errorf("%w: the module's path is missing", ErrConfig)
	case c.TokenLabel == "" && c.TokenSerial == "":
		return "", fmt.Errorf("%w: give the token's label or serial number", ErrConfig)
	case c.PINFile == "":
		return "", fmt.Errorf("%w: the PIN file is missing", ErrConfig)
	case c.MaxSessions < 2 || c.Timeout < 0:
		return "", fmt.Errorf("%w: at least two sessions and a positive timeout are needed", ErrConfig)
	}
	file, err := seal.ReadSecretFile(c.PINFile)
	if err != nil {
		return "", fmt.Errorf("open seal: PIN: %w", err)
	}
	defer file.Wipe()
	pin = strings.TrimRight(string(file.Reveal()), "\r\n")
	if pin == "" {
		return "", fmt.Errorf("open seal: %s is empty: %w", c.PINFile, seal.ErrPIN)
	}
	return pin, nil
}

func openWithPIN(cfg Config, pin string) (_ *Seal, err error) {
	s := &Seal{
		cfg: cfg, pin: pin, calls: callRunner{timeout: cfg.Timeout},
		signatures: make(semaphore, cfg.signSessions()), keyOps: make(semaphore, cfg.MaxSessions-cfg.signSessions()),
	}
	// Allow one cfg.Timeout for each of three steps: logging in, testing the token's capabilities,
	// and setting up the identity key.
	ctx, cancel := context.WithTimeout(context.Background(), 3*cfg.Timeout)
	defer cancel()
	err = s.calls.run(ctx, s.keyOps, func() error {
		conn, err := connect(cfg)
		if err != nil {
			return err
		}
		if err = conn.login(cfg, pin); err == nil {
			err = s.prepare(conn)
		}
		s.mu.Lock()
		// Keep the connection only if there was no error and s.fatal is nil. A non-nil s.fatal
		// means that Open has already timed out and closed the seal.
		if err = cmp.Or(err, s.fatal); err == nil {
			s.conn = conn
		}
		s.mu.Unlock()
		if err != nil {
			<-conn.close()
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open seal: %w", err), s.Close())
	}
	return s, nil
}

// prepare checks that the token is the expected one and supports the required key types. It then
// creates the identity key if the token has none.
func (s *Seal) prepare(c *connection) (err error) {
	if err := c.findIdentity(); err != nil {
		return err
	}
	if s.cfg.Identity != "" {
		if err := seal.CheckIdentity(c.identity, s.cfg.Identity); err != nil {
			return fmt.Errorf("%s: %w", s.cfg.token(), err)
		}
	}
	if s.can, err = c.probeCapabilities(); err != nil {
		// The capability test creates temporary keys, so it can fail on a full token. Tolerate that
		// failure if the token already holds this node's keys. Fail if the keys are missing or the
		// device has failed.
		if errors.Is(err, seal.ErrDevice) ||
			c.withSession(func(s session) error { _, err := s.key(seal.Local); return err }) != nil {
			return fmt.Errorf("%s: %w", s.cfg.token(), err)
		}
	}
	if c.identity == nil {
		err = c.createIdentity()
	} else {
		err = c.trySigning()
	}
	if err != nil {
		return fmt.Errorf("%s: %w", s.cfg.token(), err)
	}
	s.identity = &signer{seal: s, public: c.identity.Public().(*ecdsa.PublicKey)} // findIdentity has checked the type
	s.serial, s.description = c.token.SerialNumber, c.describe()
	return nil
}

// read runs f in a session. f must not create or destroy keys.
func (s *Seal) read(ctx context.Context, f func(session) error) error {
	return s.do(ctx, s.keyOps, func(c *connection) error {
		s.objects.RLock()
		defer s.objects.RUnlock()
		return c.withSession(f)
	})
}

// withKey is like read, for a function that uses the key named h. The verb names the operation in
// errors.
func (s *Seal) withKey(
	ctx context.Context, verb string, h seal.Handle, f func(session, key) ([]byte, error),
) ([]byte, error) {
	var out []byte // after an error, f may still be running, so out must not be read
	err := s.read(ctx, func(s session) error {
		k, err := s.key(h)
		if err == nil {
			out, err = f(s, k)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%s with key %s: %w", verb, h, err)
	}
	return out, nil
}

// write runs f with exclusive access to the token, so f may create or destroy keys.
func (s *Seal) write(ctx context.Context, f func(*connection) error) error {
	return s.do(ctx, s.keyOps, func(c *connection) error {
		s.objects.Lock()
		defer s.objects.Unlock()
		return f(c)
	})
}

// do runs f on the current connection. After a device failure, it reconnects and retries f once. It
// does not retry after an unknownOutcomeError, because the first call may have taken effect.
func (s *Seal) do(ctx context.Context, l semaphore, f func(*connection) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	return s.calls.run(ctx, l, func() error {
		for tries := 1; ; tries++ {
			conn, err := s.connection(ctx)
			if err != nil {
				return err
			}
			if err = f(conn); !errors.Is(err, seal.ErrDevice) {
				return err
			}
			s.drop(conn)
			if _, unknown := errors.AsType[*unknownOutcomeError](err); unknown || tries == 2 || ctx.Err() != nil {
				return err
			}
		}
	})
}

// connection returns the current connection to the token, and reconnects if there is none.
func (s *Seal) connection(ctx context.Context) (*connection, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fatal != nil {
		return nil, s.fatal
	}
	if s.conn != nil {
		return s.conn, nil
	}
	if s.closing != nil {
		// Wait for the previous connection to close, because the module can't be initialized again
		// before that. The wait needs a timeout, because a hung call keeps that connection open
		// forever.
		select {
		case <-s.closing:
			s.closing = nil
		case <-ctx.Done():
			return nil, fmt.Errorf("%w (the last connection does not close)", seal.ErrDevice)
		}
	}
	conn, err := connect(s.cfg)
	if errors.Is(err, seal.ErrNoToken) {
		return nil, fmt.Errorf("%w (%w)", seal.ErrDevice, err)
	}
	if err != nil {
		return nil, err
	}
	if err := s.resume(conn); err != nil {
		s.closing = conn.close()
		if errors.Is(err, seal.ErrPIN) {
			s.fatal = err
		}
		return nil, err
	}
	s.conn = conn
	return conn, nil
}

// resume logs in on a new connection, but only if the token is the same one that Open used.
func (s *Seal) resume(c *connection) error {
	if c.token.SerialNumber != s.serial {
		return fmt.Errorf("%s: %w (its serial number is %q instead of %q, so no PIN was tried; if the keys were moved to it, restart the node)",
			s.cfg.token(), seal.ErrIdentity, c.token.SerialNumber, s.serial)
	}
	if err := c.login(s.cfg, s.pin); err != nil {
		return err
	}
	switch err := c.findIdentity(); {
	case err != nil:
		return err
	case c.identity == nil: // the key was deleted, or is hidden because the session was just lost or logged out
		return fmt.Errorf("%w (the identity key is not visible: %w)", seal.ErrDevice, seal.ErrIdentity)
	case !s.identity.public.Equal(c.identity.Public()):
		return fmt.Errorf("%s: %w", s.cfg.token(), seal.ErrIdentity)
	}
	return nil
}

// drop closes conn if it is still the seal's current connection. Otherwise another caller has
// already closed it.
func (s *Seal) drop(conn *connection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == conn {
		s.conn = nil
		s.closing = conn.close()
	}
}

// Describe implements seal.Describer.
func (s *Seal) Describe() seal.Description { return s.description }

// Kind implements seal.Seal.
func (*Seal) Kind() seal.Kind { return seal.PKCS11 }

// Identity implements seal.Seal.
func (s *Seal) Identity() crypto.Signer { return s.identity }

// CreateKey implements seal.Seal. It returns seal.ErrKeyExists, ErrFull and the errors documented
// on the Seal type. After seal.ErrDevice, the key may or may not have been created.
func (s *Seal) CreateKey(ctx context.Context, h seal.Handle) error {
	if err := h.Check(); err != nil {
		return err
	}
	// First check whether the key exists while holding only the shared lock, because acquiring the
	// exclusive lock waits for all other calls. The key usually exists, because seal.WriteFile
	// calls CreateKey on every write.
	absent := func(s session) error { return s.checkAbsent(h) }
	if err := s.read(ctx, absent); err != nil {
		return err
	}
	return s.write(ctx, func(c *connection) error {
		if err := c.withSession(absent); err != nil {
			return err
		}
		t, err := s.nextTemplate(c)
		if err != nil {
			return fmt.Errorf("create key %s: %w", h, err)
		}
		return c.withSession(func(s session) error { return s.create(h, t) })
	})
}

// Wrap implements seal.Seal. It returns seal.ErrNoKey, seal.ErrTooLarge and the errors documented
// on the Seal type.
func (s *Seal) Wrap(ctx context.Context, h seal.Handle, plaintext, aad []byte) ([]byte, error) {
	if err := h.Check(); err != nil {
		return nil, err
	}
	if len(plaintext) > seal.MaxPlaintext {
		return nil, fmt.Errorf("wrap: %w", seal.ErrTooLarge)
	}
	// Copy the input. After a timeout, Wrap returns but the HSM operation keeps running, and the
	// caller may then wipe or reuse its slices.
	plaintext, aad = slices.Clone(plaintext), slices.Clone(aad)
	// Wipe the copy on return. An HSM operation that is still running after a timeout may then
	// encrypt zeros. That is harmless, because its result is discarded.
	defer clear(plaintext)
	return s.withKey(ctx, "wrap", h, func(s session, k key) ([]byte, error) { return s.wrap(k, plaintext, aad) })
}

// Unwrap implements seal.Seal. It returns seal.ErrNoKey, seal.ErrAuth and the errors documented on
// the Seal type.
func (s *Seal) Unwrap(ctx context.Context, h seal.Handle, ciphertext, aad []byte) ([]byte, error) {
	if err := h.Check(); err != nil {
		return nil, err
	}
	ciphertext, aad = slices.Clone(ciphertext), slices.Clone(aad)
	return s.withKey(ctx, "unwrap", h, func(s session, k key) ([]byte, error) { return s.unwrap(k, ciphertext, aad) })
}

// DestroyKey implements seal.Seal. It returns the errors documented on the Seal type.
func (s *Seal) DestroyKey(ctx context.Context, h seal.Handle) error {
	if err := h.Check(); err != nil {
		return err
	}
	return s.write(ctx, func(c *connection) error {
		return c.withSession(func(s session) error { return s.destroy(h) })
	})
}

// Keys implements seal.Seal. It returns the errors documented on the Seal type.
func (s *Seal) Keys(ctx context.Context) ([]seal.Handle, error) {
	out := make(chan []seal.Handle, 1)
	err := s.read(ctx, func(s session) error {
		handles, err := s.list()
		if err == nil {
			out <- handles
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list keys: %w", err)
	}
	return slices.Sorted(slices.Values(<-out)), nil
}

// Healthy implements seal.Seal. It reconnects if the connection was lost. It returns the errors
// documented on the Seal type.
func (s *Seal) Healthy(ctx context.Context) error {
	return s.read(ctx, session.checkAlive)
}

// Close closes all sessions, which also logs out of the token. It waits for running operations, and
// returns seal.ErrDevice if they take longer than Config.Timeout.
func (s *Seal) Close() error {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		s.close()
	}()
	select {
	case <-closed:
		return nil
	case <-time.After(s.cfg.Timeout):
		return fmt.Errorf("close seal: %w", seal.ErrDevice)
	}
}

// close blocks for as long as the token hangs, also in a reconnect, which holds s.mu.
func (s *Seal) close() {
	s.mu.Lock()
	conn, closing := s.conn, s.closing
	s.conn, s.closing, s.fatal, s.pin = nil, nil, fmt.Errorf("%w", seal.ErrClosed), ""
	s.mu.Unlock()
	if conn != nil {
		closing = conn.close()
	}
	if closing != nil {
		<-closing
	}
}

// signer is the identity key as a crypto.Signer. It stays valid when the seal reconnects.
type signer struct {
	seal   *Seal
	public *ecdsa.PublicKey
}

// Public implements crypto.Signer.
func (s *signer) Public() crypto.PublicKey { return s.public }

// Sign implements crypto.Signer. It ignores the `random` argument, because the token has its own
// random number generator. It returns seal.ErrDigest and the errors documented on the Seal type.
func (s *signer) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if err := seal.CheckDigest(digest, opts); err != nil {
		return nil, err
	}
	digest = slices.Clone(digest)
	out := make(chan []byte, 1)
	err := s.seal.do(context.Background(), s.seal.signatures, func(c *connection) error {
		s.seal.objects.RLock()
		defer s.seal.objects.RUnlock()
		b, err := c.identity.Sign(random, digest, opts)
		if err == nil {
			out <- b
		}
		return classify(needECDSA, err)
	})
	if err != nil {
		return nil, fmt.Errorf("sign: %w", err)
	}
	return <-out, nil
}
