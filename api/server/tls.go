package server

import (
	"crypto/tls"
	"slices"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/fsm"
)

// tlsConfig returns a TLS 1.3 configuration that serves the node's current certificate. A client
// certificate is optional, and grants nothing by itself. The client must still call
// LoginCertificate, which looks up the owner of the certificate's key.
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

// verifyClient accepts the client certificates that can be used to log in: those of the cluster's
// own CA, and X.509-SVIDs of a known trust domain. It does not verify an SVID's chain, because a
// follower or a sealed node cannot check that its stored trust bundle is authentic. The leader
// verifies the chain at login.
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
