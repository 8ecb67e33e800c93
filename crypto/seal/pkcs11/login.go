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
	refused := func(format string, args ...any) error {
		return fmt.Errorf("%s: %w. %s", cfg.token(), seal.ErrPIN, fmt.Sprintf(format, args...))
	}
	if c.token.Flags&p11.CKF_USER_PIN_LOCKED != 0 {
		return refused("No login was tried. %s", triesLeft(c.token.Flags))
	}
	mark := refusal{marker: cfg.RefusalFile, pinFile: cfg.PINFile, attempt: aad.Tuple("hizo/seal/refused-pin/v1",
		[]byte(c.token.Label), []byte(c.token.SerialNumber), []byte(pin))}
	defer clear(mark.attempt)
	if why := mark.blockReason(); why != "" {
		return refused("No login was tried this time, because %s. %s. To try the PIN as it is, delete %s", why,
			triesLeft(c.token.Flags), mark.marker)
	}
	// The token has rejected a PIN before. Make sure that a rejection can be recorded, or restarts
	// would use up all attempts.
	if c.token.Flags&(p11.CKF_USER_PIN_COUNT_LOW|p11.CKF_USER_PIN_FINAL_TRY) != 0 {
		if err := mark.writable(); err != nil {
			return refused("No login was tried this time, because another refusal could not be recorded: %v", err)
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
		return errors.Join(refused("If %s is right, check that this is the node's own token. %s (%v)", cfg.PINFile,
			triesLeft(now.Flags), err), recorded)
	})
}

// triesLeft describes the remaining PIN attempts from a token's flags. PKCS#11 has no counter
// (version 2.40, section 3.2).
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

// refusal records a rejected PIN, so that it is not retried after a restart. It identifies the PIN
// by its value and not by its file, because a pipe or a systemd credential is a new file at each
// start. A rejected PIN may be the correct one with a typo, so nothing derived from it may be
// stored on the data disk. There are two files:
//
//	marker   on the data disk                   a random key
//	digest   in memory, or beside the PIN file  HMAC-SHA-256(key, token and PIN)
//
// If the marker file exists but the digest file does not, as after a reboot or a crash between the
// two writes, every PIN is blocked until an operator deletes the marker.
type refusal struct {
	marker  string // path of the marker file; empty disables recording
	pinFile string
	attempt []byte // token identity and PIN, the input of the digest
}

// digestFiles returns the candidate paths for the digest, the best one first.
func (r refusal) digestFiles(key []byte) (paths []string) {
	runtime, _, _ := strings.Cut(os.Getenv("RUNTIME_DIRECTORY"), ":") // set by systemd
	dirs := []string{runtime, "/dev/shm"}
	// Use the PIN file's directory only if the PIN is a regular file. Otherwise the PIN is not on
	// that disk, and its digest must not be either.
	if info, err := os.Lstat(r.pinFile); err == nil && info.Mode().IsRegular() {
		dirs = []string{runtime, filepath.Dir(r.pinFile), "/dev/shm"}
	}
	for _, dir := range dirs {
		if dir != "" {
			paths = append(paths, filepath.Join(dir, fmt.Sprintf(".hizo-refused-%.16x", sha256.Sum256(key))))
		}
	}
	return paths
}

func (r refusal) digest(key []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(r.attempt)
	return mac.Sum(nil)
}

// blockReason returns the reason not to try the PIN, or "".
func (r refusal) blockReason() string {
	key, err := os.ReadFile(r.marker)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	if err != nil {
		return fmt.Sprintf("the record of an earlier refusal can't be read (%v)", err)
	}
	for _, path := range r.digestFiles(key) {
		if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if digest, err := seal.ReadSecretFile(path); err == nil { // ReadSecretFile rejects other users' files
			if hmac.Equal(digest.Reveal(), r.digest(key)) {
				return "the PIN in " + r.pinFile + " has not changed since the refusal"
			}
			return ""
		}
	}
	return "it is not known any more which PIN was refused"
}

func (r refusal) record() error {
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

func (r refusal) writable() error {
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
// file is kept too, so that only the rejected PIN stays blocked.
func (r refusal) remove() {
	if key, err := os.ReadFile(r.marker); err == nil && os.Remove(r.marker) == nil {
		r.removeDigest(key)
	}
}

func (r refusal) removeDigest(key []byte) {
	for _, path := range r.digestFiles(key) {
		_ = os.Remove(path) // only one of these paths exists
	}
}
