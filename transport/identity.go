package transport

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/crypto/identity"
)

// Peer is a node's entry in the cluster's member list. For a stream from a node that is still
// joining (see Mux.Joiners), only Key is set.
//
// Peer is an alias of an unnamed struct type, so that other packages can implement Directory and
// use a Mux without importing this package.
type Peer = struct {
	ID   string
	Addr string   // host:port of the peer port
	Key  [32]byte // fingerprint of the node's identity key
	Raft bool     // whether the peer may open Raft streams to this node
	// Clients is true if the peer may forward client connections to this node, and is trusted to
	// report those clients' addresses.
	Clients bool
}

// Directory provides the current list of cluster members. It alone decides which nodes may open
// Raft and RPC streams. It is called for every handshake and every dial, so both methods must be
// fast and safe for concurrent use.
type Directory interface {
	// Peer returns the member with this ID, or false if there is none.
	Peer(id string) (Peer, bool)
	// ByKey returns the member whose identity key has this Fingerprint, or false if there is none.
	ByKey(key [32]byte) (Peer, bool)
}

var (
	// ErrNotMember means that the other node's key or ID does not belong to any cluster member.
	ErrNotMember = errors.New(
		"not a member of this cluster; join it first, or ask whether it was removed (hizo cluster members)")
	// ErrNoRaft means that the other node is a member, but is not allowed to open Raft streams.
	ErrNoRaft = errors.New("this member has no vote, is not approved, or is quarantined: it opens no Raft streams (hizo cluster members)")
	// ErrNoClients means that the other node is a member, but is not allowed to forward client
	// connections.
	ErrNoClients = errors.New("this member is not approved, or is quarantined: it is not allowed to forward client connections (hizo cluster members)")
	// ErrWrongKey means that the other node's identity key is not the pinned one.
	ErrWrongKey = errors.New("the node at this address has another identity key than the one pinned for it; check the address, or remove and join the node again if its HSM was replaced")
	// ErrRejected means that the other node closed the stream instead of admitting it.
	ErrRejected = errors.New("the node did not admit this node: it does not know this node's key as a member, or it is overloaded, stopping or without its HSM. " +
		"A node that was removed (hizo cluster members) must be wiped and join again")
	// ErrUnsupportedKey means that an identity key uses an algorithm that package identity does not
	// support.
	ErrUnsupportedKey = identity.ErrAlgorithm
	// ErrProtocol means that the TLS handshake negotiated none of Hizo's ALPN protocols.
	ErrProtocol = errors.New("no Hizo protocol was negotiated on this stream")
)

// Fingerprint returns the SHA-256 of a public key's PKIX SubjectPublicKeyInfo (RFC 5280, section
// 4.1.2.7). The key is re-encoded first, so the result does not depend on a certificate's encoding.
// For an unsupported key, the result is all zeros, which is never a valid fingerprint and must not
// appear in a Directory.
func Fingerprint(pub crypto.PublicKey) [32]byte {
	der, err := x509.MarshalPKIXPublicKey(pub)
	if err != nil {
		return [32]byte{}
	}
	return sha256.Sum256(der)
}

// peerKey returns the fingerprint of the key with which the other node signed the TLS 1.3 handshake
// (CertificateVerify, RFC 8446, section 4.4.3). It ignores the names in the certificate, because
// the certificate is self-signed. It also ignores the validity dates, so that a cluster can start
// after a long shutdown.
func peerKey(state tls.ConnectionState) ([32]byte, error) {
	if state.Version != tls.VersionTLS13 || state.DidResume || len(state.PeerCertificates) == 0 {
		return [32]byte{}, fmt.Errorf("stream without a fresh TLS 1.3 certificate: %w", ErrUnsupportedKey)
	}
	pub := state.PeerCertificates[0].PublicKey
	if _, err := identity.Of(pub); err != nil {
		return [32]byte{}, err
	}
	key := Fingerprint(pub)
	if key == ([32]byte{}) {
		return key, ErrUnsupportedKey
	}
	return key, nil
}

// selfSigned creates the certificate that TLS needs for the identity key. Its NotAfter,
// 99991231235959Z, means that it never expires (RFC 5280, section 4.1.2.5).
func selfSigned(id string, signer crypto.Signer) (tls.Certificate, error) {
	algorithm, err := identity.Of(signer.Public())
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: id},
		NotBefore:             time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:              time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, signer.Public(), signer)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("sign this node's certificate with its identity key: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("parse this node's certificate: %w", err)
	}
	return tls.Certificate{
		Certificate:                  [][]byte{der},
		Leaf:                         leaf,
		PrivateKey:                   signer,
		SupportedSignatureAlgorithms: []tls.SignatureScheme{algorithm.TLS},
	}, nil
}

// shortFingerprint returns the first 8 bytes of a fingerprint in hex, for log and error messages.
func shortFingerprint(key [32]byte) string { return hex.EncodeToString(key[:8]) }
