package account

import (
	"crypto/x509"
	"errors"
	"time"

	"github.com/hizo/hizo/fsm"
)

var errClientCertificate = errors.New("client certificate is not one of this cluster")

// VerifyClientCertificate checks that the cluster's CA issued cert, and that cert is valid at the
// given time (Unix milliseconds).
func VerifyClientCertificate(cert *x509.Certificate, store *fsm.Store, now int64) error {
	st, ok := store.Cluster()
	if !ok {
		return errClientCertificate
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(st.CA) {
		return errClientCertificate
	}
	if _, err := cert.Verify(x509.VerifyOptions{
		Roots: roots, CurrentTime: time.UnixMilli(now), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}); err != nil {
		return errClientCertificate
	}
	return nil
}
