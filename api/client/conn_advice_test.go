package client

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
)

func TestVerificationAdvice(t *testing.T) {
	for issuer, want := range map[string]string{"n1": "not initialized", "another CA": "--cacert"} {
		e := ConnectError{Err: &tls.CertificateVerificationError{
			UnverifiedCertificates: []*x509.Certificate{{RawSubject: []byte("n1"), RawIssuer: []byte(issuer)}},
		}}
		if got := e.verificationAdvice(); !strings.Contains(got, want) {
			t.Errorf("issued by %s: %s", issuer, got)
		}
	}
}
