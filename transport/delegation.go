package transport

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/time/rate"
)

// In TLS 1.3, the server signs the handshake before it knows who the client is. A node's long-term
// identity key is in an HSM, which unauthenticated callers could overload with handshakes. The
// called node therefore signs with a short-lived in-memory key, the "delegated key". The caller
// signs with its own identity key. The nodes send, in order:
//
//	called node  certificates of the delegated key (signed by the identity key) and the identity key
//	caller       certificate of its identity key
//	called node  to a non-member: admitted (1 byte)
//	             to a member:     confirmed (1 byte), length (2 bytes), confirmation
//
// A confirmation is a second X.509 certificate for the delegated key. The called node signs it with
// its identity key once it knows that the caller is a member. The confirmation is valid only for
// this stream, so members can authenticate each other without relying on their clocks. A joining
// node gets no confirmation, and checks the validity dates of the first certificate instead.

const (
	delegatedName = "hizo delegated key" // subject of the certificate

	// delegationValidity is how long a delegated key's certificate is valid after its creation. The
	// certificate is also backdated by the same amount, to allow for clock skew.
	delegationValidity = 4 * time.Hour
	delegateEvery      = time.Hour
)

var (
	errDelegation = errors.New("the node's delegated key is not signed by its identity key")
	errDates      = errors.New(
		"the node's certificate is not valid now; set the clocks of both machines, and check that node's HSM")
	errTooOften = errors.New("this member is not approved, or is quarantined, and connects too often")
)

// certify issues a certificate for a public key with the given common name, signed by the identity
// key.
func (m *Mux) certify(ctx context.Context, public crypto.PublicKey, name string) (*x509.Certificate, error) {
	now := m.cfg.Clock()
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-delegationValidity),
		NotAfter: now.Add(delegationValidity),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, m.cert.Leaf, public, m.signer.WithContext(ctx))
	if err != nil {
		return nil, fmt.Errorf("sign with this node's identity key: %w", err)
	}
	return x509.ParseCertificate(der)
}

// isCertified reports whether cert has the given common name and is signed by the key in the
// identity certificate.
func isCertified(cert, identity *x509.Certificate, name string) bool {
	return cert.Subject.CommonName == name &&
		identity.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature) == nil
}

// rotateDelegatedKey generates a new delegated key, the short-lived in-memory key that signs TLS
// handshakes. It does so only if the current key's age is at least delegateEvery. The age is an
// absolute value, because the clock may have been set back.
func (m *Mux) rotateDelegatedKey() error {
	if have := m.delegated.Load(); have != nil &&
		m.cfg.Clock().Sub(have.Leaf.NotBefore.Add(delegationValidity)).Abs() < delegateEvery {
		return nil
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	leaf, err := m.certify(m.ctx, key.Public(), delegatedName)
	if err != nil {
		return err
	}
	m.delegated.Store(&tls.Certificate{Certificate: [][]byte{leaf.Raw, m.cert.Leaf.Raw}, Leaf: leaf, PrivateKey: key})
	return nil
}

// delegateLoop periodically replaces the in-memory key that signs TLS handshakes. It checks the
// key's age every second, because the clock may jump.
func (m *Mux) delegateLoop() {
	for pause := time.Second; ; {
		select {
		case <-time.After(pause):
		case <-m.ctx.Done():
			return
		}
		pause = time.Second
		if err := m.rotateDelegatedKey(); err != nil {
			pause = time.Minute
			m.log.Warn("cannot rotate the delegated key of the peer port; when it expires, no node can join through this one", "error", err)
		}
	}
}

// serverKey returns the fingerprint of the dialed node's identity key. The identity key must have
// signed the TLS handshake, either directly or through a short-lived delegated key.
func serverKey(state tls.ConnectionState) ([32]byte, error) {
	if chain := state.PeerCertificates; len(chain) > 1 {
		if !isCertified(chain[0], chain[1], delegatedName) {
			return [32]byte{}, errors.Join(ErrWrongKey, errDelegation)
		}
		state.PeerCertificates = chain[1:]
	}
	return peerKey(state)
}

// streamName returns a value that uniquely identifies the TLS stream, and that both ends can
// compute (a channel binding; RFC 8446, section 7.5).
func streamName(state tls.ConnectionState) (string, error) {
	b, err := state.ExportKeyingMaterial("EXPORTER-hizo-confirmation-v1", nil, 32)
	return fmt.Sprintf("%x", b), err
}

// buildAdmission returns the message with which this node tells a caller that its stream was
// accepted. It is the first message after the TLS handshake.
func (m *Mux) buildAdmission(ctx context.Context, s *Stream, shown *tls.Certificate) ([]byte, error) {
	peer, member := s.peer, true
	if s.proto == protoJoin {
		peer, member = m.cfg.Directory.ByKey(s.peer.Key)
	}
	if !member {
		return []byte{admitted}, nil
	}
	if isUntrusted(peer) {
		pace, _ := m.untrusted.LoadOrStore(peer.ID, rate.NewLimiter(1, 10))
		if !pace.(*rate.Limiter).Allow() {
			return nil, errTooOften
		}
	}
	name, err := streamName(s.ConnectionState())
	if err != nil {
		return nil, err
	}
	cert, err := m.certify(ctx, shown.Leaf.PublicKey, name)
	if err != nil {
		return nil, err
	}
	return append(binary.BigEndian.AppendUint16([]byte{confirmed}, uint16(len(cert.Raw))), cert.Raw...), nil
}

// readAdmission reads and verifies the message with which the dialed node accepts the stream. It is
// the first message after the TLS handshake.
func (m *Mux) readAdmission(s *Stream) error {
	var kind [1]byte
	if _, err := io.ReadFull(s, kind[:]); err != nil {
		// The other node rejected the stream by closing it. The reason appears only in that node's
		// log.
		return errors.Join(ErrRejected, err)
	}
	chain := s.ConnectionState().PeerCertificates
	switch delegated := len(chain) > 1; {
	case kind[0] == confirmed && delegated:
		return readConfirmation(s, chain[1])
	case kind[0] != admitted:
		return ErrProtocol
	case !delegated:
		return nil
	case s.proto != protoJoin:
		return errDelegation
	}
	if now := m.cfg.Clock(); now.Before(chain[0].NotBefore) || now.After(chain[0].NotAfter) {
		return fmt.Errorf("%w (it is valid from %v to %v)", errDates, chain[0].NotBefore, chain[0].NotAfter)
	}
	return nil
}

func readConfirmation(s *Stream, identity *x509.Certificate) error {
	var size uint16
	if err := binary.Read(s, binary.BigEndian, &size); err != nil {
		return err
	}
	der := make([]byte, size)
	if _, err := io.ReadFull(s, der); err != nil {
		return err
	}
	name, err := streamName(s.ConnectionState())
	if err != nil {
		return err
	}
	if cert, err := x509.ParseCertificate(der); err != nil || !isCertified(cert, identity, name) {
		return errDelegation
	}
	return nil
}
