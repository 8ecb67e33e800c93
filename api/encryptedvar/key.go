package encryptedvar

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
)

// Key is the public key of a pipeline, as `hizo pipeline key` prints it: a PEM block with headers,
// signed by the cluster's CA. The signature makes it safe to get the file from an untrusted place,
// such as a repository.
type Key struct {
	Cluster   [16]byte
	Vault     string
	Pipeline  string
	Created   time.Time // creation time, in whole seconds
	Public    []byte
	Signature []byte // the CA's signature over the SHA-256 of Statement() (ECDSA P-256, ASN.1)
}

const (
	keyBlock  = "HIZO PIPELINE KEY"
	keyDomain = "hizo/pipeline-key/v1"

	// MaxKeyFile bounds a key file, in bytes.
	MaxKeyFile = 8 << 10
)

var (
	// ErrKeyFile means that a file is not a pipeline key, or was modified.
	ErrKeyFile = errors.New("not a pipeline's key file: print it again with `hizo pipeline key VAULT/NAME`")
	// ErrKeySignature means that the expected CA has not signed the key.
	ErrKeySignature = errors.New("the key file is not signed by the pinned CA: it belongs to another cluster, or was modified; do not encrypt with it")
)

// ID returns the key ID of k.Public.
func (k *Key) ID() [KeyIDSize]byte { return KeyID(k.Public) }

// Target returns the Target for one variable of the key's pipeline.
func (k *Key) Target(variable string) Target {
	return Target{Cluster: k.Cluster, Vault: k.Vault, Pipeline: k.Pipeline, Variable: variable}
}

// Statement returns the bytes that the CA signs. They begin with a zero byte, so they can't be
// mistaken for a certificate.
func (k *Key) Statement() []byte {
	b := aad.AppendString(nil, keyDomain)
	b = aad.AppendBytes(b, k.Cluster[:])
	b = aad.AppendString(b, k.Vault)
	b = aad.AppendString(b, k.Pipeline)
	b = aad.AppendUint64(b, uint64(k.Created.Unix()))
	return aad.AppendBytes(b, k.Public)
}

// File returns the text of the key file.
func (k *Key) File() []byte {
	id := k.ID()
	return pem.EncodeToMemory(&pem.Block{
		Type: keyBlock,
		Headers: map[string]string{
			"Cluster":   hex.EncodeToString(k.Cluster[:]),
			"Created":   k.Created.UTC().Format(time.RFC3339),
			"Key-Id":    hex.EncodeToString(id[:]),
			"Pipeline":  k.Vault + "/" + k.Pipeline,
			"Signature": hex.EncodeToString(k.Signature),
			"Version":   "1",
		},
		Bytes: k.Public,
	})
}

// ParseKey parses a key file, or returns ErrKeyFile. It accepts only the exact form that File
// writes, so the readable headers match what was signed. It does not check the signature: see
// Verify.
func ParseKey(file []byte) (*Key, error) {
	if len(file) > MaxKeyFile {
		return nil, ErrKeyFile
	}
	block, rest := pem.Decode(file)
	if block == nil || block.Type != keyBlock || len(bytes.TrimSpace(rest)) != 0 {
		return nil, ErrKeyFile
	}
	if v := block.Headers["Version"]; v != "1" {
		return nil, fmt.Errorf("%w (it says version %s, this program knows 1)", ErrKeyFile,
			strconv.QuoteToASCII(v[:min(len(v), 16)]))
	}
	k := &Key{Public: block.Bytes}
	cluster, err := hex.DecodeString(block.Headers["Cluster"])
	if err != nil || len(cluster) != len(k.Cluster) {
		return nil, ErrKeyFile
	}
	copy(k.Cluster[:], cluster)
	p, err := name.ParsePipeline(block.Headers["Pipeline"])
	if err != nil {
		return nil, ErrKeyFile
	}
	k.Vault, k.Pipeline = p.Vault, p.Name
	if k.Created, err = time.Parse(time.RFC3339, block.Headers["Created"]); err != nil || k.Created.Unix() < 0 {
		return nil, ErrKeyFile
	}
	if k.Signature, err = hex.DecodeString(block.Headers["Signature"]); err != nil {
		return nil, ErrKeyFile
	}
	if hybrid.CheckPublic(k.Public) != nil ||
		!bytes.Equal(k.File(), append(bytes.TrimSpace(bytes.ReplaceAll(file, []byte("\r\n"), []byte("\n"))), '\n')) {
		return nil, ErrKeyFile
	}
	return k, nil
}

// Verify checks that the key was signed by one of the given PEM-encoded CA certificates.
func (k *Key) Verify(ca []byte) error {
	sum := sha256.Sum256(k.Statement())
	some := false
	for len(ca) > 0 {
		var block *pem.Block
		if block, ca = pem.Decode(ca); block == nil {
			break
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if block.Type != "CERTIFICATE" || err != nil {
			continue
		}
		some = true
		if public, ok := cert.PublicKey.(*ecdsa.PublicKey); ok && cert.IsCA &&
			ecdsa.VerifyASN1(public, sum[:], k.Signature) {
			return nil
		}
	}
	if !some {
		return errors.New("the CA file holds no certificate: give the file that `hizo cluster init` wrote")
	}
	return ErrKeySignature
}
