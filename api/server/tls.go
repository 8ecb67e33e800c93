package server

import (
	"crypto/tls"
	"slices"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/fsm"
)

// tlsConfig is TLS 1.3 with the certificate that the node has at the time of the handshake. Clients may show a certificate of the
// cluster's CA. It gives no right by itself: LoginCertificate asks the state whose key it is.
func (s *Server) tlsConfig() *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		NextProtos:             []string{"h2", "http/1.1"},
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.node.Keys().ClientCertificate() },
		ClientAuth:             tls.RequestClientCert,
		VerifyConnection:       s.verifyClient,
	}
}

// verifyClient accepts client certificates that are of use for a login: those of the cluster's own CA, and X.509-SVIDs of a
// trust domain that the cluster knows. The leader verifies the chain of an SVID at the login. A follower or a sealed node can't
// tell whether the trust bundle in its state is genuine.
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
