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

// The private part of an audit record is encrypted by the node that proposes the record:
//
//	sealed = scheme(1) generation(4) ciphertext of salt(16) ‖ plaintext
//
// An unsealed node uses scheme 3, with a subkey derived from the audit key (keyring.SealSalted),
// because one audit record per request would exceed the limit of a single key with random nonces.
// Scheme 1 used the audit key directly and occurs only in old records. A sealed node has no keys,
// so it uses scheme 2, which encrypts to the replicated audit public key.
//
// The audit log's Merkle tree holds hashes of these bytes. The salt prevents guessing a private
// part from its hash.
const (
	auditKeyring = 1
	auditHPKE    = 2
	auditSalted  = 3
	saltSize     = 16
	auditHead    = 5
)

// ErrAuditBody means that an encrypted private part is truncated or has an unknown scheme.
var ErrAuditBody = errors.New(
	"not the private part of an audit record in a known form: was it written by a newer release?")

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

// SealAudit encrypts body, the private part of an audit record, under the given generation of the
// keyring.Audit key. bind is the record's public part, from AuditBind. The result is 66 bytes
// longer than body.
//
// It returns the key lookup errors of keyring.Keyring, such as keyring.ErrNoKey and
// keyring.ErrClosed.
func SealAudit(kr *keyring.Keyring, generation uint32, bind, body []byte) ([]byte, error) {
	plain := salted(body)
	sealed, err := kr.SealSalted(keyring.Audit, generation, plain,
		auditAAD(kr.Cluster(), auditSalted, generation, bind))
	if err != nil {
		return nil, fmt.Errorf("encrypt the private part of an audit record: %w", err)
	}
	return auditBody(auditSalted, generation, sealed), nil
}

// SealAuditTo is like SealAudit, for a sealed node, which has no keyring. It encrypts with HPKE
// (RFC 9180) to the given public key, which must be that generation of keyring.AuditHPKE. The
// result is hybrid.Overhead+21 bytes longer than body.
//
// It returns hybrid.ErrPublicKey if public is not a valid key of hybrid.PublicSize bytes.
func SealAuditTo(public []byte, cluster [16]byte, generation uint32, bind, body []byte) ([]byte, error) {
	sealed, err := hybrid.Seal(public, auditAAD(cluster, auditHPKE, generation, bind), salted(body))
	if err != nil {
		return nil, fmt.Errorf("encrypt the private part of an audit record: %w", err)
	}
	return auditBody(auditHPKE, generation, sealed), nil
}

func auditBody(scheme byte, generation uint32, sealed []byte) []byte {
	b := make([]byte, 0, auditHead+len(sealed))
	b = append(b, scheme)
	b = binary.BigEndian.AppendUint32(b, generation)
	return append(b, sealed...)
}

// OpenAudit decrypts a result of SealAudit or SealAuditTo. It returns ErrAuditBody, ErrAuth if
// sealed was modified or bind differs, or a key lookup error of keyring.Keyring.
func OpenAudit(kr *keyring.Keyring, bind, sealed []byte) ([]byte, error) {
	if len(sealed) < auditHead {
		return nil, ErrAuditBody
	}
	scheme, generation, rest := sealed[0], binary.BigEndian.Uint32(sealed[1:]), sealed[auditHead:]
	a := auditAAD(kr.Cluster(), scheme, generation, bind)
	var plain []byte
	switch scheme {
	case auditKeyring:
		var err error
		if plain, err = kr.Open(keyring.Audit, generation, rest, a); err != nil {
			return nil, fmt.Errorf("decrypt the private part of an audit record: %w", err)
		}
	case auditSalted:
		var err error
		if plain, err = kr.OpenSalted(keyring.Audit, generation, rest, a); err != nil {
			return nil, fmt.Errorf("decrypt the private part of an audit record: %w", err)
		}
	case auditHPKE:
		key, err := kr.HPKE(keyring.AuditHPKE, generation)
		if err != nil {
			return nil, fmt.Errorf("decrypt the private part of an audit record: %w", err)
		}
		b, err := key.Open(rest, a)
		if err != nil {
			return nil, fmt.Errorf("decrypt the private part of an audit record: %w", ErrAuth)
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
