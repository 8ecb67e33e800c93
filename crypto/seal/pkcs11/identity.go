package pkcs11

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/ThalesGroup/crypto11"
	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

const identityLabel = "identity"

// findIdentity sets c.identity if the token has a visible identity key.
func (c *connection) findIdentity() error {
	label := c.prefix + identityLabel
	pairs, err := c.ctx.FindKeyPairs(nil, []byte(label))
	if err != nil || len(pairs) == 0 {
		return classify(needSearch, err)
	}
	if len(pairs) != 1 {
		return fmt.Errorf("identity key %q: %d keys: %w", label, len(pairs), seal.ErrAmbiguous)
	}
	if public, ok := pairs[0].Public().(*ecdsa.PublicKey); !ok || public.Curve != elliptic.P256() {
		return fmt.Errorf("identity key %q is not a P-256 key: %w", label, seal.ErrIdentity)
	}
	err = assertSealed(func(which uint) ([]byte, error) {
		a, err := c.ctx.GetAttribute(pairs[0], which)
		if err != nil {
			return nil, classify(fmt.Sprintf("the key attribute %#x", which), err)
		}
		return a.Value, nil
	})
	if err != nil {
		return fmt.Errorf("identity key %q: %w", label, err)
	}
	c.identity = pairs[0]
	return nil
}

// createIdentity generates the identity key and tests it. It deletes the key if it is unusable.
func (c *connection) createIdentity() error {
	id := make([]byte, 16)
	rand.Read(id)
	public, err := crypto11.NewAttributeSetWithIDAndLabel(id, []byte(c.prefix+identityLabel))
	if err != nil {
		return fmt.Errorf("identity attributes: %w", err)
	}
	// Omit CKA_DECRYPT and CKA_UNWRAP. These attributes do not apply to an ECDSA key, and some
	// tokens reject them.
	private := public.Copy()
	private.AddIfNotPresent(flags(true, p11.CKA_PRIVATE, p11.CKA_SENSITIVE, p11.CKA_SIGN))
	private.AddIfNotPresent(flags(false, p11.CKA_EXTRACTABLE, p11.CKA_DERIVE))
	made, err := c.ctx.GenerateECDSAKeyPairWithAttributes(public, private, elliptic.P256())
	if err != nil {
		return c.classifyProbeError(needP256, err)
	}
	if err = c.findIdentity(); err == nil {
		err = c.trySigning()
	}
	if err != nil {
		return errors.Join(err, classify(needDestroy, made.Delete()))
	}
	return nil
}

func (c *connection) trySigning() error {
	if c.identity == nil {
		return c.classifyProbeError(needSearch, errors.New("it does not find the key that it has just made"))
	}
	digest := sha256.Sum256([]byte("hizo/seal/probe/v1"))
	signature, err := c.identity.Sign(rand.Reader, digest[:], crypto.SHA256)
	if err == nil && !ecdsa.VerifyASN1(c.identity.Public().(*ecdsa.PublicKey), digest[:], signature) {
		err = errors.New("its signature is wrong")
	}
	if err != nil {
		return c.classifyProbeError(needECDSA, err)
	}
	return nil
}
