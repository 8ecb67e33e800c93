package pkcs11

import (
	"errors"
	"slices"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

// template is one way to ask a token for a secret key.
type template struct {
	need               string
	mechanism, keyType uint
	length             int    // in bytes; 0: the token knows it from the key's type
	allowed, forbidden []uint // uses
}

var aesTemplate = &template{
	need: needGCM, mechanism: p11.CKM_AES_KEY_GEN, keyType: p11.CKK_AES, length: 32,
	allowed: []uint{p11.CKA_ENCRYPT, p11.CKA_DECRYPT}, forbidden: []uint{p11.CKA_SIGN, p11.CKA_VERIFY, p11.CKA_WRAP, p11.CKA_UNWRAP, p11.CKA_DERIVE},
}

// hmacTemplates are tried in this order.
var hmacTemplates = []*template{
	hmacTemplate(p11.CKK_GENERIC_SECRET, 32, p11.CKA_DERIVE, p11.CKA_ENCRYPT, p11.CKA_DECRYPT, p11.CKA_WRAP, p11.CKA_UNWRAP),
	// Some tokens reject the attributes of ciphers on other keys, even as false.
	hmacTemplate(p11.CKK_GENERIC_SECRET, 32, p11.CKA_DERIVE),
	// YubiHSM 2 wants the hash in the key's type, and rejects a length.
	hmacTemplate(p11.CKK_SHA256_HMAC, 0, p11.CKA_DERIVE),
}

func hmacTemplate(keyType uint, length int, forbidden ...uint) *template {
	return &template{needHMAC, p11.CKM_GENERIC_SECRET_KEY_GEN, keyType, length, []uint{p11.CKA_SIGN}, forbidden}
}

// generate makes a key. Unless stored is set, the key ends with the session.
func (s session) generate(t *template, label string, stored bool) (p11.ObjectHandle, error) {
	attributes := slices.Concat(
		[]*p11.Attribute{
			p11.NewAttribute(p11.CKA_CLASS, p11.CKO_SECRET_KEY), p11.NewAttribute(p11.CKA_KEY_TYPE, t.keyType),
			p11.NewAttribute(p11.CKA_LABEL, label), p11.NewAttribute(p11.CKA_TOKEN, stored),
		},
		flags(true, p11.CKA_PRIVATE, p11.CKA_SENSITIVE), flags(false, p11.CKA_EXTRACTABLE),
		flags(true, t.allowed...), flags(false, t.forbidden...))
	if t.length > 0 {
		attributes = append(attributes, p11.NewAttribute(p11.CKA_VALUE_LEN, t.length))
	}
	object, err := s.module.GenerateKey(s.handle, mechanism(t.mechanism, nil), attributes)
	return object, classify(t.need, err)
}

// ability says which keys a token can wrap with. It is found by probing, because mechanism lists
// are unreliable, and say nothing about templates, IVs and sizes.
type ability struct {
	aes  bool
	hmac *template // nil: none works
}

const probeLabel = "probe"

// findAbility returns *seal.UnsupportedError if the token can wrap with neither kind of key.
func (c *connection) findAbility() (can ability, lacks error) {
	for _, t := range hmacTemplates {
		err := c.try(t)
		if err == nil {
			can.hmac = t
			break
		}
		if !unsupported(err) {
			return ability{}, err
		}
		if lacks == nil {
			lacks = err
		}
	}
	err := c.try(aesTemplate)
	if err != nil && !unsupported(err) {
		return ability{}, err
	}
	if can.aes = err == nil; can == (ability{}) {
		return can, lacks
	}
	return can, nil
}

// try makes a key, wraps the shortest and the longest plaintext with it, and deletes it.
func (c *connection) try(t *template) error {
	err := c.with(func(s session) (err error) {
		object, err := s.probeKey(t)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, s.delete(object)) }()
		k, err := s.inspect(probeLabel, object)
		if err != nil {
			return err
		}
		if err := s.roundTrip(k, seal.MaxPlaintext); err != nil {
			return err
		}
		return s.roundTrip(k, 0)
	})
	if err != nil {
		return c.failedTry(t.need, err)
	}
	return nil
}

// probeKey makes a session key, which takes no room in the token and leaves nothing after a crash.
// Some tokens have stored keys only, such as YubiHSM 2. There it first deletes the key that a crash
// has left.
func (s session) probeKey(t *template) (p11.ObjectHandle, error) {
	label := s.prefix + probeLabel
	if object, err := s.generate(t, label, false); err == nil {
		return object, nil
	}
	left, err := s.search(p11.CKO_SECRET_KEY, label)
	if err == nil {
		err = s.delete(left...)
	}
	if err != nil {
		return 0, err
	}
	return s.generate(t, label, true)
}

// failedTry explains why the first use of something failed. Tokens report a missing feature with
// many different codes, even CKR_GENERAL_ERROR. So if the token still responds, it lacks the
// feature.
func (c *connection) failedTry(need string, err error) error {
	if known := classify(need, tokenError(err)); errors.Is(known, ErrFull) || errors.Is(known, seal.ErrBusy) || isSessionLost(err) {
		return known
	}
	if err := c.with(session.ping); err != nil {
		return err
	}
	return &seal.UnsupportedError{Lacks: need, Err: tokenError(err)}
}

// nextTemplate returns the template for a new key. The caller holds s.objects for writing.
func (s *Seal) nextTemplate(c *connection) (_ *template, err error) {
	if s.can == (ability{}) {
		if s.can, err = c.findAbility(); err != nil {
			return nil, err
		}
	}
	if s.can.hmac != nil {
		return s.can.hmac, nil
	}
	return aesTemplate, nil
}
