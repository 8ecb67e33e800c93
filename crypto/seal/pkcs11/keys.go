package pkcs11

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

// The `key` type refers to a secret key on the HSM token. The key's algorithm (HMAC or AES)
// determines the format of its ciphertexts.
type key struct {
	name   seal.Handle
	object p11.ObjectHandle
	format byte
}

func flags(value bool, types ...uint) (list []*p11.Attribute) {
	for _, t := range types {
		list = append(list, p11.NewAttribute(t, value))
	}
	return list
}

// assertSealed checks that a key's attributes forbid exporting it from the HSM token. Otherwise it
// returns an error.
func assertSealed(attribute func(which uint) ([]byte, error)) error {
	for which, want := range map[uint]byte{p11.CKA_EXTRACTABLE: 0, p11.CKA_SENSITIVE: 1} {
		value, err := attribute(which)
		if err != nil {
			return err
		}
		if !bytes.Equal(value, []byte{want}) {
			return seal.ErrExtractable
		}
	}
	// Also reject a key that was extractable in the past, because it may already have been
	// exported. Ignore errors, because some tokens do not support CKA_NEVER_EXTRACTABLE.
	if never, err := attribute(p11.CKA_NEVER_EXTRACTABLE); err == nil && bytes.Equal(never, []byte{0}) {
		return seal.ErrExtractable
	}
	return nil
}

func (c *connection) label(h seal.Handle) string { return c.prefix + "key/" + string(h) }

// find returns the secret keys with the given label. An empty label matches all keys that have
// CKA_SENSITIVE set.
func (s session) find(label string) ([]p11.ObjectHandle, error) {
	found, err := s.search(p11.CKO_SECRET_KEY, label)
	if err != nil || len(found) > 0 {
		return found, err
	}
	// The search also finds nothing if the session is logged out, because private keys are then
	// invisible. Check that the session is logged in. Then search again, in case it was logged out
	// during the first search.
	if err := s.checkAlive(); err != nil {
		return nil, err
	}
	return s.search(p11.CKO_SECRET_KEY, label)
}

// key returns the key named by h. On the first lookup, it checks the key's attributes and caches
// the result.
func (s session) key(h seal.Handle) (key, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if k, ok := s.keys[h]; ok {
		return k, nil
	}
	found, err := s.find(s.label(h))
	switch {
	case err != nil:
		return key{}, err
	case len(found) == 0:
		return key{}, seal.ErrNoKey
	case len(found) > 1:
		return key{}, fmt.Errorf("%d keys: %w", len(found), seal.ErrAmbiguous)
	}
	k, err := s.inspect(h, found[0])
	if err == nil {
		s.keys[h] = k
	}
	return k, err
}

func (s session) inspect(h seal.Handle, object p11.ObjectHandle) (key, error) {
	if err := assertSealed(func(which uint) ([]byte, error) { return s.attribute(object, which) }); err != nil {
		return key{}, err
	}
	keyType, err := s.attribute(object, p11.CKA_KEY_TYPE)
	if bytes.Equal(keyType, p11.NewAttribute(p11.CKA_KEY_TYPE, p11.CKK_AES).Value) {
		return key{h, object, seal.FormatAES}, nil
	}
	return key{h, object, seal.FormatHMAC}, err
}

func (c *connection) forget(h seal.Handle) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.keys, h)
}

// checkAbsent returns ErrKeyExists if the token already has a key named h.
func (s session) checkAbsent(h seal.Handle) error {
	found, err := s.find(s.label(h))
	if len(found) > 0 {
		return fmt.Errorf("create key %s: %w", h, seal.ErrKeyExists)
	}
	return err
}

func (s session) create(h seal.Handle, t *template) error {
	s.forget(h)
	object, err := s.generate(t, s.label(h), true)
	if err == nil {
		if _, err = s.inspect(h, object); err != nil && !errors.Is(err, seal.ErrDevice) {
			err = errors.Join(err, s.delete(object))
		}
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, seal.ErrDevice):
		return &unknownOutcomeError{h, err}
	}
	return fmt.Errorf("create key %s: %w", h, err)
}

// unknownOutcomeError means that the device failed while creating a key, so the key may or may not
// exist.
type unknownOutcomeError struct {
	handle seal.Handle
	err    error
}

func (e *unknownOutcomeError) Error() string {
	return fmt.Sprintf("create key %s: %v; it is unknown whether the key exists now", e.handle, e.err)
}

func (e *unknownOutcomeError) Unwrap() error { return e.err }

func (s session) delete(objects ...p11.ObjectHandle) error {
	for _, object := range objects {
		if err := s.module.DestroyObject(s.handle, object); err != nil {
			return classify(needDestroy, err)
		}
	}
	return nil
}

func (s session) destroy(h seal.Handle) error {
	defer s.forget(h)
	found, err := s.find(s.label(h))
	if err == nil {
		err = s.delete(found...)
	}
	if err != nil {
		return fmt.Errorf("destroy key %s: %w", h, err)
	}
	return nil
}

func (s session) list() ([]seal.Handle, error) {
	found, err := s.find("")
	if err != nil {
		return nil, err
	}
	var handles []seal.Handle
	for _, object := range found {
		label, err := s.attribute(object, p11.CKA_LABEL)
		if hasCode(err, p11.CKR_OBJECT_HANDLE_INVALID) && s.checkAlive() == nil {
			continue // another process deleted this key after the search
		}
		if err != nil {
			return nil, err
		}
		if name, ok := strings.CutPrefix(string(label), s.label("")); ok && seal.Handle(name).Check() == nil {
			handles = append(handles, seal.Handle(name))
		}
	}
	return handles, nil
}
