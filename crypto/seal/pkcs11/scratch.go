package pkcs11

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

// Scratch is a namespace for temporary test keys in an HSM token. Their labels have a random prefix
// of the form "check-XXXXXXX/", so they cannot collide with other keys. A Scratch is not safe for
// concurrent use.
type Scratch struct {
	cfg         Config
	pin         string
	description seal.Description
	used        bool  // whether the token may hold keys of this Scratch
	rejected    error // set once the token has rejected the PIN; prevents further logins
}

// NewScratch reads the PIN, but does not contact the token. It ignores cfg.KeyPrefix and
// cfg.Identity. It returns ErrConfig, seal.ErrPIN for an empty PIN file, or an error of
// seal.ReadSecretFile.
func NewScratch(cfg Config) (*Scratch, error) {
	// Keep the prefix short, because a YubiHSM 2 limits a label (the prefix plus the key's name) to
	// 40 bytes.
	cfg.KeyPrefix, cfg.Identity = "check-"+rand.Text()[:7]+"/", ""
	pin, err := cfg.load()
	if err != nil {
		return nil, err
	}
	return &Scratch{cfg: cfg, pin: pin}, nil
}

// Open is like the package-level function Open, and returns the same errors. Every call returns a
// seal with the same keys, until Clear is called. Once the token has rejected the PIN
// (seal.ErrPIN), later calls do not try the PIN again.
func (s *Scratch) Open() (*Seal, error) {
	// Log in separately before opening the seal, to record whether the login succeeded even if
	// opening the seal fails. Clear needs that information. After a successful login, Clear must
	// delete the keys. After a rejected PIN, Clear must not try to log in again.
	var found seal.Description
	if err := s.withLogin(func(s session) error { found = s.describe(); return nil }); err != nil {
		return nil, err
	}
	s.used, s.description = true, found
	return openWithPIN(s.cfg, s.pin)
}

// Describe describes the token that Open logged in to, even if that token can't hold a node's keys.
func (s *Scratch) Describe() seal.Description { return s.description }

// Clear deletes all keys of the Scratch, including the identity key. Call it even if Open failed.
// Close all seals returned by Open first, because one of them may still be creating a key. If Clear
// fails, its error wraps the token's error and names the label prefix of the remaining keys.
func (s *Scratch) Clear() error {
	if !s.used {
		return nil
	}
	err := s.withLogin(func(s session) error {
		identity := s.prefix + identityLabel
		return errors.Join(s.deleteOwn(p11.CKO_SECRET_KEY, ""), s.deleteOwn(p11.CKO_PRIVATE_KEY, identity),
			s.deleteOwn(p11.CKO_PUBLIC_KEY, identity))
	})
	if err != nil {
		return fmt.Errorf("test keys may be left in the %s; delete those whose labels begin with %q: %w", s.cfg.token(),
			s.cfg.KeyPrefix, err)
	}
	s.used = false
	return nil
}

// withLogin runs f on a separate, logged-in connection.
func (s *Scratch) withLogin(f func(session) error) error {
	if s.rejected != nil {
		return s.rejected
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*s.cfg.Timeout)
	defer cancel()
	err := (&callRunner{timeout: s.cfg.Timeout}).run(ctx, make(semaphore, 1), func() error {
		c, err := connect(s.cfg)
		if err != nil {
			return err
		}
		defer func() { <-c.close() }()
		if err := c.login(s.cfg, s.pin); err != nil {
			return err
		}
		return c.withSession(f)
	})
	if errors.Is(err, seal.ErrPIN) {
		s.rejected = err
	}
	return err
}

// deleteOwn finds the objects with the given class and label (see session.search). It deletes only
// the objects whose label starts with this connection's key prefix.
func (s session) deleteOwn(class uint, wanted string) error {
	found, err := s.search(class, wanted)
	for _, object := range found {
		label, failed := s.attribute(object, p11.CKA_LABEL)
		if strings.HasPrefix(string(label), s.prefix) {
			failed = s.delete(object)
		}
		if !hasCode(failed, p11.CKR_OBJECT_HANDLE_INVALID) { // ignore an object that its owner deleted after the search
			err = errors.Join(err, failed)
		}
	}
	return err
}
