package pkcs11

import (
	"errors"
	"slices"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

// template is one set of attributes for generating a secret key.
type template struct {
	need               string
	mechanism, keyType uint
	length             int    // key length in bytes; 0 if the key type implies it
	allowed, forbidden []uint // key usage attributes that are set to true and to false, respectively
}

var aesTemplate = &template{
	need: needGCM, mechanism: p11.CKM_AES_KEY_GEN, keyType: p11.CKK_AES, length: 32,
	allowed: []uint{p11.CKA_ENCRYPT, p11.CKA_DECRYPT}, forbidden: []uint{
		p11.CKA_SIGN, p11.CKA_VERIFY, p11.CKA_WRAP, p11.CKA_UNWRAP, p11.CKA_DERIVE,
	},
}

// hmacTemplates are the alternative templates for an HMAC key. They are tried in this order until
// the token accepts one.
var hmacTemplates = []*template{
	hmacTemplate(p11.CKK_GENERIC_SECRET, 32, p11.CKA_DERIVE, p11.CKA_ENCRYPT, p11.CKA_DECRYPT, p11.CKA_WRAP,
		p11.CKA_UNWRAP),
	// Some tokens reject encryption attributes such as CKA_ENCRYPT on an HMAC key, even if they are
	// set to false.
	hmacTemplate(p11.CKK_GENERIC_SECRET, 32, p11.CKA_DERIVE),
	// YubiHSM 2 requires a key type that names the hash function, and rejects an explicit key
	// length.
	hmacTemplate(p11.CKK_SHA256_HMAC, 0, p11.CKA_DERIVE),
}

func hmacTemplate(keyType uint, length int, forbidden ...uint) *template {
	return &template{needHMAC, p11.CKM_GENERIC_SECRET_KEY_GEN, keyType, length, []uint{p11.CKA_SIGN}, forbidden}
}

// generate generates a secret key from the template. If `stored` is true, the key is persisted on
// the HSM token. Otherwise it lasts only as long as the session.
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

// capabilities records which kinds of wrapping keys an HSM token supports. Support is detected by
// creating test keys, because the token's own list of mechanisms is unreliable and lacks detail.
type capabilities struct {
	aes  bool
	hmac *template // template for HMAC keys; nil if the token supports none
}

const probeLabel = "probe"

// probeCapabilities finds out which kinds of wrapping keys the token supports. It returns a
// *seal.UnsupportedError if neither HMAC nor AES keys work.
func (c *connection) probeCapabilities() (can capabilities, lacks error) {
	for _, t := range hmacTemplates {
		err := c.probeTemplate(t)
		if err == nil {
			can.hmac = t
			break
		}
		if !unsupported(err) {
			return capabilities{}, err
		}
		if lacks == nil {
			lacks = err
		}
	}
	err := c.probeTemplate(aesTemplate)
	if err != nil && !unsupported(err) {
		return capabilities{}, err
	}
	if can.aes = err == nil; can == (capabilities{}) {
		return can, lacks
	}
	return can, nil
}

// probeTemplate tests whether the token supports a template. It generates a key, encrypts
// plaintexts of the minimum and the maximum size with it, and deletes the key.
func (c *connection) probeTemplate(t *template) error {
	err := c.withSession(func(s session) (err error) {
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
		return c.classifyProbeError(t.need, err)
	}
	return nil
}

// probeKey generates a temporary test key. It prefers a session key, which disappears after a
// crash. On tokens that support only persistent keys, such as YubiHSM 2, it first deletes any test
// key that a crash left behind.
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

// classifyProbeError determines why the first use of an HSM token's feature failed. The error code
// alone does not tell, because tokens report a missing feature with many different codes, even
// CKR_GENERAL_ERROR. So if the token still responds to a ping, classifyProbeError assumes that the
// feature is missing.
func (c *connection) classifyProbeError(need string, err error) error {
	if known := classify(need, tokenError(err)); errors.Is(known, ErrFull) || errors.Is(known, seal.ErrBusy) ||
		isSessionLost(err) {
		return known
	}
	if err := c.withSession(session.ping); err != nil {
		return err
	}
	return &seal.UnsupportedError{Lacks: need, Err: tokenError(err)}
}

// nextTemplate returns the template for a new key. The caller holds s.objects for writing.
func (s *Seal) nextTemplate(c *connection) (_ *template, err error) {
	if s.can == (capabilities{}) {
		if s.can, err = c.probeCapabilities(); err != nil {
			return nil, err
		}
	}
	if s.can.hmac != nil {
		return s.can.hmac, nil
	}
	return aesTemplate, nil
}
