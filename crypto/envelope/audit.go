package envelope

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/keyring"
)

// Each audit record has a public part and an encrypted part. The node that creates the record
// writes the encrypted part in this format:
//
//	sealed = scheme(1) generation(4) ciphertext of salt(16) ‖ plaintext
//
// An unsealed node uses scheme 3, which encrypts with a subkey of the audit key (see
// keyring.SealSalted). Subkeys avoid AES-GCM's limit on the number of messages per key. A sealed
// node cannot access the audit key, so it uses scheme 2, which encrypts to the cluster's audit
// public key.
//
// The audit log's Merkle tree holds a hash of the encrypted part. The salt prevents guessing the
// plaintext from that hash.
const (
	auditHPKE   = 2
	auditSalted = 3
	saltSize    = 16
	auditHead   = 5
)

// ErrAuditBody means that the encrypted part of an audit record is truncated or has an unknown
// scheme.
var ErrAuditBody = errors.New(
	"not the encrypted part of an audit record in a known form: was it written by a newer release?")

func auditAAD(cluster [16]byte, scheme byte, generation uint32, bind []byte) []byte {
	b := aad.AppendString(make([]byte, 0, 96+len(bind)), "hizo/audit/body/v1")
	b = aad.AppendBytes(b, cluster[:])
	b = aad.AppendByte(b, scheme)
	b = aad.AppendUint32(b, generation)
	return aad.AppendBytes(b, bind)
}

func salted(body []byte) []byte {
	b := make([]byte, saltSize, saltSize+len(body))
	rand.Read(b)
	return append(b, body...)
}

// SealAudit encrypts `body`, the confidential fields of an audit record, with the given generation
// of the keyring.Audit key. The `bind` argument is the additional authenticated data: the record's
// public fields, as encoded by AuditBind. The result is 66 bytes longer than `body`.
//
// It can return the key lookup errors of keyring.Keyring, such as keyring.ErrNoKey and
// keyring.ErrClosed.
func SealAudit(kr *keyring.Keyring, generation uint32, bind, body []byte) ([]byte, error) {
	plain := salted(body)
	sealed, err := kr.SealSalted(keyring.Audit, generation, plain,
		auditAAD(kr.Cluster(), auditSalted, generation, bind))
	if err != nil {
		return nil, fmt.Errorf("encrypt the encrypted part of an audit record: %w", err)
	}
	return auditBody(auditSalted, generation, sealed), nil
}

// SealAuditTo is like SealAudit, but works on a sealed node, which has no keyring. It encrypts with
// HPKE (RFC 9180). The `public` argument must be the public key of the given generation of
// keyring.AuditHPKE. The result is hybrid.Overhead+21 bytes longer than `body`.
//
// It returns hybrid.ErrPublicKey if the public key is invalid.
func SealAuditTo(public []byte, cluster [16]byte, generation uint32, bind, body []byte) ([]byte, error) {
	sealed, err := hybrid.Seal(public, auditAAD(cluster, auditHPKE, generation, bind), salted(body))
	if err != nil {
		return nil, fmt.Errorf("encrypt the encrypted part of an audit record: %w", err)
	}
	return auditBody(auditHPKE, generation, sealed), nil
}

func auditBody(scheme byte, generation uint32, sealed []byte) []byte {
	b := make([]byte, 0, auditHead+len(sealed))
	b = append(b, scheme)
	b = binary.BigEndian.AppendUint32(b, generation)
	return append(b, sealed...)
}

// OpenAudit decrypts a result of SealAudit or SealAuditTo. It returns ErrAuditBody if the input is
// malformed, and ErrAuth if the input was modified or the bind argument does not match. It can also
// return a key lookup error of keyring.Keyring.
func OpenAudit(kr *keyring.Keyring, bind, sealed []byte) ([]byte, error) {
	if len(sealed) < auditHead {
		return nil, ErrAuditBody
	}
	scheme, generation, rest := sealed[0], binary.BigEndian.Uint32(sealed[1:]), sealed[auditHead:]
	a := auditAAD(kr.Cluster(), scheme, generation, bind)
	var plain []byte
	switch scheme {
	case auditSalted:
		var err error
		if plain, err = kr.OpenSalted(keyring.Audit, generation, rest, a); err != nil {
			return nil, fmt.Errorf("decrypt the encrypted part of an audit record: %w", err)
		}
	case auditHPKE:
		key, err := kr.HPKE(keyring.AuditHPKE, generation)
		if err != nil {
			return nil, fmt.Errorf("decrypt the encrypted part of an audit record: %w", err)
		}
		b, err := key.Open(rest, a)
		if err != nil {
			return nil, fmt.Errorf("decrypt the encrypted part of an audit record: %w", ErrAuth)
		}
		plain = b.Reveal()
	default:
		return nil, ErrAuditBody
	}
	if len(plain) < saltSize {
		return nil, ErrAuditBody
	}
	return plain[saltSize:], nil
}
