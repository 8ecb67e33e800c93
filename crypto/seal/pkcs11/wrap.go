package pkcs11

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	p11 "github.com/miekg/pkcs11"

	"github.com/hizo/hizo/crypto/seal"
)

func mechanism(kind uint, parameter any) []*p11.Mechanism {
	return []*p11.Mechanism{p11.NewMechanism(kind, parameter)}
}

func (s session) mac(k key) seal.MAC {
	return func(message []byte) ([]byte, error) {
		if err := s.module.SignInit(s.handle, mechanism(p11.CKM_SHA256_HMAC, nil), k.object); err != nil {
			return nil, classify(needHMAC, err)
		}
		sum, err := s.module.Sign(s.handle, message)
		return sum, classify(needHMAC, err)
	}
}

func (s session) wrap(k key, plaintext, aad []byte) ([]byte, error) {
	if k.format == seal.FormatHMAC {
		return seal.WrapHMAC(s.mac(k), k.name, plaintext, aad)
	}
	nonce := make([]byte, seal.NonceSize)
	rand.Read(nonce)
	params := p11.NewGCMParams(nonce, aad, 8*seal.TagSize)
	defer params.Free()
	if err := s.module.EncryptInit(s.handle, mechanism(p11.CKM_AES_GCM, params), k.object); err != nil {
		return nil, classify(needGCM, err)
	}
	sealed, err := s.module.Encrypt(s.handle, plaintext)
	if err != nil {
		return nil, classify(needGCM, err)
	}
	// Check that the token used the IV (nonce) that it was given. AWS CloudHSM replaces the IV with
	// one that it generates. A Luna HSM in FIPS mode appends a generated IV to the output.
	if len(sealed) != len(plaintext)+seal.TagSize || !bytes.Equal(params.IV(), nonce) {
		return nil, &seal.UnsupportedError{Lacks: needGCM, Err: errors.New("it chose another IV or length")}
	}
	return slices.Concat([]byte{seal.FormatAES}, nonce, sealed), nil
}

func (s session) unwrap(k key, record, aad []byte) ([]byte, error) {
	plaintext, err := s.decrypt(k, record, aad)
	if k.format == seal.FormatAES && isAmbiguousCode(err) && s.roundTrip(k, 16) == nil {
		// The error code could mean either a device failure or an invalid ciphertext. A test
		// encryption and decryption just succeeded, so the ciphertext must be invalid.
		return nil, fmt.Errorf("%w (%w)", seal.ErrAuth, tokenError(err))
	}
	return plaintext, err
}

func (s session) decrypt(k key, record, aad []byte) ([]byte, error) {
	if k.format == seal.FormatHMAC {
		return seal.UnwrapHMAC(s.mac(k), k.name, record, aad)
	}
	if len(record) < seal.OverheadAES || len(record) > seal.MaxPlaintext+seal.OverheadAES ||
		record[0] != seal.FormatAES {
		return nil, seal.ErrAuth
	}
	params := p11.NewGCMParams(record[1:1+seal.NonceSize], aad, 8*seal.TagSize)
	defer params.Free()
	if err := s.module.DecryptInit(s.handle, mechanism(p11.CKM_AES_GCM, params), k.object); err != nil {
		return nil, classify(needGCM, err)
	}
	plaintext, err := s.module.Decrypt(s.handle, record[1+seal.NonceSize:])
	return plaintext, classify(needGCM, err)
}

// roundTrip wraps and unwraps size random bytes.
func (s session) roundTrip(k key, size int) error {
	text := make([]byte, size)
	rand.Read(text)
	record, err := s.wrap(k, text, []byte(probeLabel))
	if err != nil {
		return err
	}
	back, err := s.decrypt(k, record, []byte(probeLabel))
	if err == nil && !bytes.Equal(back, text) {
		return errors.New("it unwraps other bytes than it has wrapped")
	}
	return err
}
