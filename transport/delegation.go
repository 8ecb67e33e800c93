package transport

import (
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

// In TLS 1.3 the called node signs before it knows the caller. So it signs with a delegated key in
// memory, and unauthenticated callers cause no work for its HSM. The caller signs with its identity
// key.
//
//	called node  certificates of the delegated key (signed by the identity key) and the identity key
//	caller       certificate of its identity key
//	called node  to others:   admitted(1)
//	             to a member: confirmed(1) length(2) confirmation
//
// A confirmation is another X.509 certificate of the delegated key, for this stream alone. So
// members rely neither on a key in memory nor on clocks. Only a node that joins does.

const (
	delegatedName = "hizo delegated key" // subject of the certificate

	delegationLasts = 4 * time.Hour // before and after it was made, because clocks differ
	delegateEvery   = time.Hour
)

var (
	errDelegation = errors.New("the node's identity key has not signed the key that it answers with")
	errDates      = errors.New("the node's certificate is not valid now; set the clocks of both machines, and check that node's HSM")
	errTooOften   = errors.New("this member is not approved, or is quarantined, and connects too often")
)

// certify has the identity key sign a key under a name.
func (m *Mux) certify(public crypto.PublicKey, name string) (*x509.Certificate, error) {
	now := m.cfg.Clock()
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-delegationLasts), NotAfter: now.Add(delegationLasts),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, m.cert.Leaf, public, m.cfg.Signer)
	if err != nil {
		return nil, fmt.Errorf("sign with this node's identity key: %w", err)
	}
	return x509.ParseCertificate(der)
}

// certified says whether the key of identity has signed cert under this name.
func certified(cert, identity *x509.Certificate, name string) bool {
	return cert.Subject.CommonName == name && identity.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature) == nil
}

// delegate makes a new delegated key, unless the current one was created within delegateEvery of
// what the clock shows.
func (m *Mux) delegate() error {
	if have := m.delegated.Load(); have != nil && m.cfg.Clock().Sub(have.Leaf.NotBefore.Add(delegationLasts)).Abs() < delegateEvery {
		return nil
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	leaf, err := m.certify(key.Public(), delegatedName)
	if err != nil {
		return err
	}
	m.delegated.Store(&tls.Certificate{Certificate: [][]byte{leaf.Raw, m.cert.Leaf.Raw}, Leaf: leaf, PrivateKey: key})
	return nil
}

// delegateLoop rotates the delegated key. It checks every second, because the clock may be set.
func (m *Mux) delegateLoop() {
	for pause := time.Second; ; {
		select {
		case <-time.After(pause):
		case <-m.ctx.Done():
			return
		}
		pause = time.Second
		if err := m.delegate(); err != nil {
			pause = time.Minute
			m.log.Warn("the key of the peer port was not renewed; when it expires, no node can join here", "error", err)
		}
	}
}

// calledKey returns the fingerprint of the called node's identity key, which has signed the
// handshake or the delegated key.
func calledKey(state tls.ConnectionState) ([32]byte, error) {
	if chain := state.PeerCertificates; len(chain) > 1 {
		if !certified(chain[0], chain[1], delegatedName) {
			return [32]byte{}, errors.Join(ErrWrongKey, errDelegation)
		}
		state.PeerCertificates = chain[1:]
	}
	return peerKey(state)
}

// streamName is a name that both ends of a stream compute, and that no other stream has (RFC 8446,
// section 7.5).
func streamName(state tls.ConnectionState) (string, error) {
	b, err := state.ExportKeyingMaterial("EXPORTER-hizo-confirmation-v1", nil, 32)
	return fmt.Sprintf("%x", b), err
}

// admission returns what this node sends first on a stream after its handshake.
func (m *Mux) admission(s *Stream, shown *tls.Certificate) ([]byte, error) {
	peer, member := s.peer, true
	if s.proto == protoJoin {
		peer, member = m.cfg.Directory.ByKey(s.peer.Key)
	}
	if !member {
		return []byte{admitted}, nil
	}
	if !peer.Raft && !peer.Clients { // it may be stolen
		pace, _ := m.untrusted.LoadOrStore(peer.ID, rate.NewLimiter(1, 10))
		if !pace.(*rate.Limiter).Allow() {
			return nil, errTooOften
		}
	}
	name, err := streamName(s.ConnectionState())
	if err != nil {
		return nil, err
	}
	cert, err := m.certify(shown.Leaf.PublicKey, name)
	if err != nil {
		return nil, err
	}
	return append(binary.BigEndian.AppendUint16([]byte{confirmed}, uint16(len(cert.Raw))), cert.Raw...), nil
}

// readAdmission reads and checks what the called node sends first.
func (m *Mux) readAdmission(s *Stream) error {
	var kind [1]byte
	if _, err := io.ReadFull(s, kind[:]); err != nil {
		// The other node closed the stream. It says the reason in its own log, not on the wire.
		return errors.Join(ErrRefused, err)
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
	if cert, err := x509.ParseCertificate(der); err != nil || !certified(cert, identity, name) {
		return errDelegation
	}
	return nil
}
