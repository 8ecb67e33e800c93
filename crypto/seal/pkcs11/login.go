package pkcs11

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/seal"
)

// login logs in to the token with a single attempt. It does not try a PIN that this token has
// rejected before.
func (c *connection) login(cfg Config, pin string) error {
	rejected := func(format string, args ...any) error {
		return fmt.Errorf("%s: %w. %s", cfg.token(), seal.ErrPIN, fmt.Sprintf(format, args...))
	}
	if c.token.Flags&p11.CKF_USER_PIN_LOCKED != 0 {
		return rejected("No login was tried. %s", triesLeft(c.token.Flags))
	}
	mark := rejection{marker: cfg.RejectionFile, pinFile: cfg.PINFile, attempt: aad.Tuple("hizo/seal/rejected-pin/v1",
		[]byte(c.token.Label), []byte(c.token.SerialNumber), []byte(pin))}
	defer clear(mark.attempt)
	if why := mark.blockReason(); why != "" {
		return rejected("No login was tried this time, because %s. %s. To try the PIN as it is, delete %s", why,
			triesLeft(c.token.Flags), mark.marker)
	}
	// The token has rejected a PIN before, so few login attempts may be left. Skip the login if a
	// further rejection could not be recorded on disk. Without that record, each restart would
	// retry the wrong PIN until the token locks.
	if c.token.Flags&(p11.CKF_USER_PIN_COUNT_LOW|p11.CKF_USER_PIN_FINAL_TRY) != 0 {
		if err := mark.writable(); err != nil {
			return rejected("No login was tried this time, because another rejection could not be recorded: %v", err)
		}
	}
	return c.withSession(func(s session) error {
		err := s.module.Login(s.handle, p11.CKU_USER, pin)
		switch {
		case err == nil:
			mark.remove()
			return nil
		case hasCode(err, p11.CKR_USER_ALREADY_LOGGED_IN):
			return nil
		case !hasCode(err, p11.CKR_PIN_INCORRECT, p11.CKR_PIN_INVALID, p11.CKR_PIN_LEN_RANGE, p11.CKR_PIN_EXPIRED,
			p11.CKR_PIN_LOCKED, p11.CKR_USER_PIN_NOT_INITIALIZED):
			return classify("a login with a user's PIN", err)
		}
		recorded := mark.record()
		now, _ := s.module.GetTokenInfo(s.slot) // on failure the flags are 0, and triesLeft reports an unknown count
		return errors.Join(rejected("If %s is right, check that this is the node's own token. %s (%v)", cfg.PINFile,
			triesLeft(now.Flags), err), recorded)
	})
}

// triesLeft describes the remaining PIN attempts, based on a token's flags. PKCS#11 does not report
// the exact number (version 2.40, section 3.2).
func triesLeft(flags uint) string {
	switch {
	case flags&p11.CKF_USER_PIN_LOCKED != 0:
		return "No tries are left: have the token's security officer unlock the PIN. Don't initialize the token, which destroys its keys"
	case flags&p11.CKF_USER_PIN_FINAL_TRY != 0:
		return "One try is left before the token locks"
	case flags&p11.CKF_USER_PIN_COUNT_LOW != 0:
		return "The token has counted a wrong PIN, and does not tell how many tries are left"
	}
	return "The token does not tell how many tries are left"
}

// rejection records a keyed digest of a wrong PIN, so that the PIN is not retried after a restart.
// The digest is kept off the data disk, because a wrong PIN may be close to the correct one. There
// are two files:
//
//	marker   on the data disk                   a random key
//	digest   in memory, or beside the PIN file  HMAC-SHA-256(key, token and PIN)
//
// The digest file may be missing after a reboot or a crash. If the marker file still exists, every
// PIN is then blocked until an operator deletes the marker file.
type rejection struct {
	marker  string // path of the marker file; empty disables recording
	pinFile string
	attempt []byte // the token's label and serial number, and the PIN; this is the input of the digest
}

// digestFiles returns the paths at which the digest of the rejected PIN may be stored, in order of
// preference.
func (r rejection) digestFiles(key []byte) (paths []string) {
	runtime, _, _ := strings.Cut(os.Getenv("RUNTIME_DIRECTORY"), ":") // set by systemd
	dirs := []string{runtime, "/dev/shm"}
	// Allow the PIN file's directory only if the PIN file is a regular file. A PIN that comes from
	// a pipe is not on disk, so its digest must not be written to disk either.
	if info, err := os.Lstat(r.pinFile); err == nil && info.Mode().IsRegular() {
		dirs = []string{runtime, filepath.Dir(r.pinFile), "/dev/shm"}
	}
	for _, dir := range dirs {
		if dir != "" {
			paths = append(paths, filepath.Join(dir, fmt.Sprintf(".hizo-rejected-%.16x", sha256.Sum256(key))))
		}
	}
	return paths
}

func (r rejection) digest(key []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(r.attempt)
	return mac.Sum(nil)
}

// blockReason reports whether a previously rejected PIN blocks the login. It returns the reason if
// the login is blocked, and "" if the login is allowed.
func (r rejection) blockReason() string {
	key, err := os.ReadFile(r.marker)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	if err != nil {
		return fmt.Sprintf("the record of an earlier rejection can't be read (%v)", err)
	}
	for _, path := range r.digestFiles(key) {
		if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if digest, err := seal.ReadSecretFile(path); err == nil { // ReadSecretFile rejects other users' files
			if hmac.Equal(digest.Reveal(), r.digest(key)) {
				return "the PIN in " + r.pinFile + " has not changed since the rejection"
			}
			return ""
		}
	}
	return "it is not known any more which PIN was rejected"
}

func (r rejection) record() error {
	if r.marker == "" {
		return nil
	}
	if old, err := os.ReadFile(r.marker); err == nil {
		r.removeDigest(old)
	}
	key := []byte(rand.Text() + "\n")
	if err := writeMarker(r.marker, key); err != nil {
		return fmt.Errorf("the next start may try this PIN again, so stop the service: %w", err)
	}
	for _, path := range r.digestFiles(key) {
		if durable.WriteFile(path, r.digest(key)) == nil {
			break
		}
	}
	return nil
}

func (r rejection) writable() error {
	if r.marker == "" {
		return nil
	}
	defer os.Remove(r.marker + ".try")
	return writeMarker(r.marker+".try", []byte("\n"))
}

func writeMarker(path string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(path, content)
}

// remove deletes the record of the rejected PIN. If the marker file can't be deleted, the digest
// file is kept too, because a marker without a digest would block every PIN.
func (r rejection) remove() {
	if key, err := os.ReadFile(r.marker); err == nil && os.Remove(r.marker) == nil {
		r.removeDigest(key)
	}
}

func (r rejection) removeDigest(key []byte) {
	for _, path := range r.digestFiles(key) {
		_ = os.Remove(path) // ignore errors, because only one of these paths exists
	}
}
