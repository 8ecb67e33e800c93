package pkcs11

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"

	"github.com/ThalesGroup/crypto11"
	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

// connection is a login to an HSM token, with its sessions and key handles. After a device error
// the whole connection is replaced, because the sessions and handles may be invalid.
type connection struct {
	prefix string
	slot   uint
	token  p11.TokenInfo

	// The crypto11 library initializes and finalizes the PKCS#11 module. It also creates the
	// signatures, using sessions of its own.
	ctx      *crypto11.Context
	identity crypto11.Signer

	// All operations that crypto11 does not handle call the PKCS#11 module directly.
	module *p11.Ctx
	// pool of idle sessions; the channel is closed when the connection is closed
	idle chan p11.SessionHandle

	mu   sync.Mutex
	keys map[seal.Handle]key
}

// notOpen marks an entry in the session pool whose session has not been opened yet. Sessions are
// opened on demand. notOpen equals CK_INVALID_HANDLE.
const notOpen p11.SessionHandle = 0

// initMu is held while a PKCS#11 module is initialized or finalized. A module's state is
// process-wide: after C_Initialize has succeeded, further calls to it fail until C_Finalize is
// called.
var initMu sync.Mutex

// connect opens the slot of the configured token. It does not log in.
func connect(cfg Config) (*connection, error) {
	for tries := 1; ; tries++ {
		if c, err := connectOnce(cfg); !errors.Is(err, errMoved) || tries == 5 {
			return c, err
		}
	}
}

// errMoved means that the token's slot number changed while the token was being opened. This
// happens with p11-kit, which renumbers all slots when any token is added or removed.
var errMoved = errors.New("the token moved to another slot while it was opened")

func connectOnce(cfg Config) (_ *connection, err error) {
	initMu.Lock()
	defer initMu.Unlock()
	c := &connection{prefix: cfg.KeyPrefix, keys: make(map[seal.Handle]key)}
	finder := p11.New(cfg.Module)
	if finder == nil {
		return nil, fmt.Errorf("%w: the module %s can't be loaded; check its path, and with ldd that its libraries are installed", ErrConfig, cfg.Module)
	}
	defer finder.Destroy()
	defer func() {
		if err != nil {
			c.unload()
		}
	}()
	if c.slot, err = findSlot(finder, cfg); err != nil {
		return nil, err
	}
	signing := 1 + cfg.signSessions() // crypto11 keeps one extra session open to stay logged in
	c.ctx, err = crypto11.Configure(&crypto11.Config{
		Path: cfg.Module, SlotNumber: new(int(c.slot)), LoginNotSupported: true, MaxSessions: signing,
		PoolWaitTimeout: cfg.Timeout,
	})
	// If the error is not a PKCS#11 error code, it comes from crypto11 and means that crypto11 did
	// not find the slot.
	if _, fromToken := errors.AsType[p11.Error](err); err != nil && !fromToken {
		err = fmt.Errorf("%w: %w", errMoved, err)
	}
	if err != nil {
		return nil, classify("sessions that may write", err)
	}
	c.module = moduleOf(c.ctx)
	// Look up the slot again. crypto11 has reinitialized the module, which may have changed the
	// slot numbers.
	slot, token, err := findToken(c.module, cfg)
	if err != nil {
		return nil, err
	}
	if slot != c.slot {
		return nil, fmt.Errorf("%w (%w)", seal.ErrDevice, errMoved)
	}
	c.token = token
	sessions := cfg.MaxSessions - cfg.signSessions()
	if limit := token.MaxRwSessionCount; limit != p11.CK_EFFECTIVELY_INFINITE && limit < uint(signing+sessions) {
		sessions = max(1, int(limit)-signing)
	}
	c.idle = make(chan p11.SessionHandle, sessions)
	for range sessions {
		c.idle <- notOpen
	}
	return c, nil
}

// moduleOf returns the PKCS#11 module instance that crypto11 has loaded. It uses reflection,
// because crypto11 keeps the instance in an unexported field. Loading the module a second time
// would not work, because p11-kit would return a separate instance with separate sessions.
func moduleOf(ctx *crypto11.Context) *p11.Ctx {
	field := reflect.ValueOf(ctx).Elem().FieldByName("ctx").FieldByName("Ctx")
	return reflect.NewAt(field.Type().Elem(), field.UnsafePointer()).Interface().(*p11.Ctx)
}

// findSlot is like findToken, for a module that may not be initialized yet.
func findSlot(module *p11.Ctx, cfg Config) (uint, error) {
	switch err := module.Initialize(); err {
	case nil:
		// undo Initialize, because crypto11 must initialize the module itself
		defer func() { _ = module.Finalize() }()
	case p11.Error(p11.CKR_CRYPTOKI_ALREADY_INITIALIZED):
	default:
		return 0, fmt.Errorf("%w%s", classify("a module that starts without parameters", err), softHSMHint(cfg))
	}
	slot, _, err := findToken(module, cfg)
	return slot, err
}

// findToken returns the slot of the only token that matches the configuration. A label or a serial
// number alone may match several tokens. For example, tpm2-pkcs11 and NSS give all their tokens the
// same serial number.
func findToken(module *p11.Ctx, cfg Config) (slot uint, token p11.TokenInfo, err error) {
	slots, err := module.GetSlotList(true)
	if err != nil {
		return 0, token, classify("a list of its slots", err)
	}
	var serials []string
	for _, candidate := range slots {
		info, err := module.GetTokenInfo(candidate)
		if err != nil {
			// Skip a token that can't be read. If that is the configured token, the code after the
			// loop reports it as missing.
			continue
		}
		info.Label, info.SerialNumber = unpad(info.Label), unpad(info.SerialNumber)
		if info.Flags&p11.CKF_TOKEN_INITIALIZED == 0 ||
			cfg.TokenLabel != "" && info.Label != cfg.TokenLabel ||
			cfg.TokenSerial != "" && info.SerialNumber != cfg.TokenSerial {
			continue
		}
		slot, token, serials = candidate, info, append(serials, info.SerialNumber)
	}
	switch len(serials) {
	case 0:
		return 0, token, fmt.Errorf("%s: %w%s", cfg.token(), seal.ErrNoToken, softHSMHint(cfg))
	case 1:
		return slot, token, nil
	}
	return 0, token,
		fmt.Errorf("%s: %w, with the serial numbers %q; no PIN was tried. Select the token by a token_label or token_serial that no other token has",
			cfg.token(), seal.ErrAmbiguous, serials)
}

// softHSMHint returns a sentence to append to an error that a wrong SOFTHSM2_CONF can cause, or ""
// if the module is not SoftHSM2.
func softHSMHint(cfg Config) string {
	if filepath.Base(cfg.Module) != "libsofthsm2.so" {
		return ""
	}
	return fmt.Sprintf(". SoftHSM2 finds its tokens through the environment variable SOFTHSM2_CONF, which is %q",
		os.Getenv("SOFTHSM2_CONF"))
}

func unpad(field string) string { return strings.TrimRight(field, " \x00") }

func (c *connection) describe() seal.Description {
	version := c.token.FirmwareVersion
	if slot, err := c.module.GetSlotInfo(c.slot); err == nil && version == (p11.Version{}) {
		// Prefer the slot's hardware version, because NSS (a software token) reports its version
		// there. Use the library version only as a fallback, because behind p11-kit it is the
		// version of the p11-kit proxy.
		version = slot.HardwareVersion
	}
	if info, err := c.module.GetInfo(); err == nil && version == (p11.Version{}) {
		version = info.LibraryVersion
	}
	return seal.Description{
		Name:    "token " + c.token.Label,
		Product: strings.Join(strings.Fields(unpad(c.token.ManufacturerID)+" "+unpad(c.token.Model)), " "),
		Version: fmt.Sprintf("%d.%d", version.Major, version.Minor),
	}
}

// close closes the connection in the background, once the running operations have finished. The
// returned channel is closed when that is done.
func (c *connection) close() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range cap(c.idle) {
			if handle := <-c.idle; handle != notOpen {
				_ = c.module.CloseSession(handle) // fails if the session is already lost
			}
		}
		close(c.idle)
		initMu.Lock()
		defer initMu.Unlock()
		c.unload()
	}()
	return done
}

// unload finalizes the module, if nothing else in this process uses it. The caller holds initMu.
func (c *connection) unload() {
	if c.ctx != nil {
		_ = c.ctx.Close() // Close always returns nil
	}
}

// session is a PKCS#11 session, used by one goroutine at a time.
type session struct {
	*connection
	handle p11.SessionHandle
}

// withSession runs f in a session. If f fails, withSession closes the session instead of reusing
// it, because a PKCS#11 operation may still be active in that session.
func (c *connection) withSession(f func(session) error) (err error) {
	handle, ok := <-c.idle
	if !ok {
		return fmt.Errorf("%w (the connection was lost)", seal.ErrDevice)
	}
	defer func() { c.idle <- handle }()
	if handle == notOpen {
		opened, err := c.module.OpenSession(c.slot, p11.CKF_SERIAL_SESSION|p11.CKF_RW_SESSION)
		if err != nil {
			return classify("sessions that may write", err)
		}
		handle = opened
	}
	if err = f(session{c, handle}); err != nil && !errors.Is(err, seal.ErrKeyExists) {
		_ = c.module.CloseSession(handle) // fails if the session is already lost
		handle = notOpen
	}
	return err
}

// search returns the objects of the given class that have the given label. An empty label matches
// all keys that have CKA_SENSITIVE set.
func (s session) search(class uint, label string) (all []p11.ObjectHandle, err error) {
	template := []*p11.Attribute{p11.NewAttribute(p11.CKA_CLASS, class)}
	if label != "" {
		template = append(template, p11.NewAttribute(p11.CKA_LABEL, label))
	} else {
		// Requiring CKA_SENSITIVE skips keys that another process is still creating. In SoftHSM
		// 2.6.1, reading the attributes of such a key can corrupt it.
		template = append(template, p11.NewAttribute(p11.CKA_SENSITIVE, true))
	}
	if err := s.module.FindObjectsInit(s.handle, template); err != nil {
		return nil, classify(needSearch, err)
	}
	for {
		found, _, err := s.module.FindObjects(s.handle, 64)
		if err != nil {
			return nil, classify(needSearch, err)
		}
		if len(found) == 0 {
			return all, classify(needSearch, s.module.FindObjectsFinal(s.handle))
		}
		all = append(all, found...)
	}
}

func (s session) attribute(object p11.ObjectHandle, which uint) ([]byte, error) {
	values, err := s.module.GetAttributeValue(s.handle, object, []*p11.Attribute{p11.NewAttribute(which, nil)})
	if err != nil {
		return nil, classify(fmt.Sprintf("the key attribute %#x", which), err)
	}
	return values[0].Value, nil
}

// ping checks that the token responds. It requests random bytes, because a PKCS#11 module can't
// serve those from a cache.
func (s session) ping() error {
	_, err := s.module.GenerateRandom(s.handle, 16)
	if err = classify("random numbers", err); unsupported(err) {
		return nil // even an "unsupported" error shows that the token responds
	}
	return err
}

// checkAlive returns an error if the token does not respond, or if the identity key is not visible.
func (s session) checkAlive() error {
	if err := s.ping(); err != nil {
		return err
	}
	found, err := s.search(p11.CKO_PRIVATE_KEY, s.prefix+identityLabel)
	if err == nil && len(found) == 0 {
		return fmt.Errorf("%w (private keys are not visible any more)", seal.ErrDevice)
	}
	return err
}
