package server

import (
	"crypto/tls"
	"slices"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/fsm"
)

// tlsConfig returns a TLS 1.3 configuration that serves the node's current certificate. A client
// certificate is optional, and does not authenticate calls by itself. The client must first call
// LoginCertificate.
func (s *Server) tlsConfig() *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		NextProtos:             []string{"h2", "http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return s.node.Keys().ClientCertificate()
		},
		ClientAuth:       tls.RequestClientCert,
		VerifyConnection: s.verifyClient,
	}
}

// verifyClient accepts client certificates from the cluster's own CA, and SPIFFE certificates
// (X.509-SVIDs) from a known trust domain. It does not verify an SVID's chain; the leader does that
// at login. A follower or a sealed node can't verify the chain, because it cannot check that its
// stored trust bundle is authentic.
func (s *Server) verifyClient(c tls.ConnectionState) error {
	if len(c.PeerCertificates) == 0 {
		return nil
	}
	if domain, ok := issuer.TrustDomain(c.PeerCertificates[0]); ok {
		if slices.ContainsFunc(s.node.Store().Issuers(), func(i fsm.Issuer) bool { return i.URL == domain }) {
			return nil
		}
	}
	return account.VerifyClientCertificate(c.PeerCertificates[0], s.node.Store(), s.gate.ClusterTime())
}
