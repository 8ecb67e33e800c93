// Package softhsm creates SoftHSM2 tokens, for development and tests. SoftHSM2 emulates an HSM in
// software. It stores its keys in files, and only the PIN protects them.
package softhsm

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"

	"github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/seal"
)

// ConfEnv is the environment variable that holds the path of SoftHSM2's configuration file. The
// SoftHSM2 module reads the variable when the module is initialized.
const ConfEnv = "SOFTHSM2_CONF"

var (
	// ErrNotInstalled means that SoftHSM2 is not installed.
	ErrNotInstalled = errors.New("SoftHSM2 is not installed (Debian: apt-get install softhsm2)")
	// ErrBusy means that this process already uses SoftHSM2 with another configuration.
	ErrBusy = errors.New(
		"this process already uses SoftHSM2 with another configuration; provision tokens before opening seals")
	// ErrPIN means that a PIN is too short or too long for SoftHSM2.
	ErrPIN = errors.New("a PIN has 4 to 255 characters")
	// ErrLabel means that a token's label is not valid.
	ErrLabel = errors.New("a token label has 1 to 32 characters of a-z, A-Z, 0-9, '-' and '_'")
)

// Token describes a SoftHSM2 token, with everything that a process needs to open it.
type Token struct {
	Module  string // path of the PKCS#11 library
	Conf    string // path of softhsm2.conf; see Env
	Label   string
	Serial  string
	PINFile string // file with the PIN (mode 0600)
}

// Env returns the environment variable that a process needs to use the token: "SOFTHSM2_CONF=path".
func (t Token) Env() string { return ConfEnv + "=" + t.Conf }

// Module returns the path of SoftHSM2's PKCS#11 library, or ErrNotInstalled.
func Module() (string, error) {
	patterns := []string{
		"/usr/lib/softhsm/libsofthsm2.so", "/usr/lib/*/softhsm/libsofthsm2.so",
		"/usr/lib64/softhsm/libsofthsm2.so", "/usr/lib64/pkcs11/libsofthsm2.so",
		"/usr/local/lib/softhsm/libsofthsm2.so", "/opt/homebrew/lib/softhsm/libsofthsm2.so",
	}
	for _, p := range patterns {
		if found, err := filepath.Glob(p); err == nil && len(found) > 0 {
			return found[0], nil
		}
	}
	return "", ErrNotInstalled
}

// SoftHSM2's MIN_PIN_LEN and MAX_PIN_LEN.
const minPIN, maxPIN = 4, 255

var labelText = regexp.MustCompile(`^[A-Za-z0-9_-]{1,32}$`)

// mu guards the SOFTHSM2_CONF environment variable and the module's initialization, which are both
// process-wide.
var mu sync.Mutex

// Provision is ProvisionWithPINFile with the PIN file dir/<label>.pin.
func Provision(dir, label string) (Token, error) {
	return ProvisionWithPINFile(dir, label, filepath.Join(dir, label+".pin"))
}

// ProvisionWithPINFile creates a token in dir, with the PIN in pinFile. If that file is missing, it
// writes a random PIN to it. If dir already has a token with this label, it returns that token,
// provided that pinFile exists. A process can use all tokens in dir at once. The possible errors are
// ErrLabel, ErrPIN, ErrNotInstalled, ErrBusy, and errors from SoftHSM2, seal.ReadSecretFile or
// package os. The directory contains softhsm2.conf and tokens/.
//
// It does not run softhsm2-util, which would expose the PIN in the process list. The security
// officer's PIN is random and is not stored, so nobody can reset the user's PIN. A crash can leave a
// token that has no PIN, for which the next call returns an error.
func ProvisionWithPINFile(dir, label, pinFile string) (_ Token, err error) {
	if !labelText.MatchString(label) {
		return Token{}, fmt.Errorf("%q: %w", label, ErrLabel)
	}
	module, err := Module()
	if err != nil {
		return Token{}, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return Token{}, err
	}
	t := Token{Module: module, Conf: filepath.Join(dir, "softhsm2.conf"), Label: label}
	if t.PINFile, err = filepath.Abs(pinFile); err != nil {
		return Token{}, err
	}
	defer func() {
		if err != nil {
			err = fmt.Errorf("provision SoftHSM2 token %s in %s: %w", label, dir, err)
		}
	}()
	tokens := filepath.Join(dir, "tokens")
	if err := os.MkdirAll(tokens, 0o700); err != nil {
		return Token{}, err
	}
	conf := fmt.Sprintf("directories.tokendir = %s\nobjectstore.backend = file\nobjectstore.umask = 0077\nlog.level = ERROR\nslots.removable = false\n", tokens)
	if old, err := os.ReadFile(t.Conf); err != nil || string(old) != conf {
		if err := durable.WriteFile(t.Conf, []byte(conf)); err != nil {
			return Token{}, err
		}
	}

	mu.Lock()
	defer mu.Unlock()
	ctx, done, err := load(module, t.Conf)
	if err != nil {
		return Token{}, err
	}
	defer done()

	slots, err := list(ctx)
	if err != nil {
		return Token{}, err
	}
	if old, ok := slots[label]; ok {
		if _, err := os.Stat(t.PINFile); err != nil {
			return Token{}, fmt.Errorf("the token exists but its PIN file does not: %w", err)
		}
		if !old.pinSet {
			return Token{}, errors.New(
				"the token has no PIN, because an earlier run was interrupted; delete the directory and run this again")
		}
		t.Serial = old.serial
		return t, nil
	}
	free, ok := slots[""]
	if !ok {
		return Token{}, errors.New("SoftHSM2 offers no free slot")
	}
	before, err := os.ReadDir(tokens)
	if err != nil {
		return Token{}, err
	}
	// Write the PIN file before creating the token, so that a crash cannot leave a token whose PIN is
	// lost.
	pin, err := readOrCreatePIN(t.PINFile)
	if err != nil {
		return Token{}, err
	}
	soPIN := rand.Text()
	if err := ctx.InitToken(free.id, soPIN, label); err != nil {
		return Token{}, err
	}
	after, err := os.ReadDir(tokens)
	if err != nil {
		return Token{}, err
	}
	if len(after) != len(before)+1 {
		return Token{}, ErrBusy // no token appeared in dir, so the module is using another configuration
	}
	if slots, err = list(ctx); err != nil {
		return Token{}, err
	}
	made, ok := slots[label]
	if !ok {
		return Token{}, errors.New("SoftHSM2 does not show the token that it has just created")
	}
	if err := initPIN(ctx, made.id, soPIN, pin); err != nil {
		return Token{}, err
	}
	t.Serial = made.serial
	return t, nil
}

func readOrCreatePIN(path string) (string, error) {
	file, err := seal.ReadSecretFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		pin := rand.Text()
		return pin, durable.WriteFile(path, []byte(pin+"\n"))
	}
	defer file.Wipe()
	pin := strings.TrimRight(string(file.Reveal()), "\r\n")
	if err == nil && (len(pin) < minPIN || len(pin) > maxPIN) {
		err = ErrPIN
	}
	return pin, err
}

// load loads the SoftHSM2 module and initializes it with the given configuration file. A module
// that is already initialized keeps its configuration.
func load(module, conf string) (*pkcs11.Ctx, func(), error) {
	ctx := pkcs11.New(module)
	if ctx == nil {
		return nil, nil, fmt.Errorf("load %s: %w", module, ErrNotInstalled)
	}
	old, had := os.LookupEnv(ConfEnv)
	if err := os.Setenv(ConfEnv, conf); err != nil {
		ctx.Destroy()
		return nil, nil, err
	}
	restore := func() {
		if had {
			_ = os.Setenv(ConfEnv, old) // cannot fail: the old value was valid
		} else {
			_ = os.Unsetenv(ConfEnv)
		}
	}
	switch err := ctx.Initialize(); err {
	case nil:
		return ctx, func() {
			_ = ctx.Finalize() // errors do not matter: the module is unloaded next
			ctx.Destroy()
			restore()
		}, nil
	case pkcs11.Error(pkcs11.CKR_CRYPTOKI_ALREADY_INITIALIZED):
		restore()
		if old != conf {
			ctx.Destroy()
			return nil, nil, ErrBusy
		}
		return ctx, ctx.Destroy, nil
	default:
		ctx.Destroy()
		restore()
		return nil, nil, err
	}
}

type slot struct {
	id     uint
	serial string
	pinSet bool
}

// list returns the module's slots, keyed by the label of each slot's token. The map key "" holds
// the free slot, in which a new token can be created.
func list(ctx *pkcs11.Ctx) (map[string]slot, error) {
	ids, err := ctx.GetSlotList(true)
	if err != nil {
		return nil, err
	}
	slots := make(map[string]slot)
	for _, id := range ids {
		info, err := ctx.GetTokenInfo(id)
		if err != nil {
			return nil, err
		}
		label := ""
		if info.Flags&pkcs11.CKF_TOKEN_INITIALIZED != 0 {
			label = strings.TrimRight(info.Label, " \x00")
		}
		slots[label] = slot{id: id, serial: info.SerialNumber, pinSet: info.Flags&pkcs11.CKF_USER_PIN_INITIALIZED != 0}
	}
	return slots, nil
}

func initPIN(ctx *pkcs11.Ctx, id uint, soPIN, pin string) error {
	session, err := ctx.OpenSession(id, pkcs11.CKF_SERIAL_SESSION|pkcs11.CKF_RW_SESSION)
	if err != nil {
		return err
	}
	err = ctx.Login(session, pkcs11.CKU_SO, soPIN)
	if err == nil {
		err = errors.Join(ctx.InitPIN(session, pin), ctx.Logout(session))
	}
	return errors.Join(err, ctx.CloseSession(session))
}
