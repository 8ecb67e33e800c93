package cluster

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster/internal/keys"
)

var certificateExpiry = prometheus.NewDesc("hizo_certificate_expiry_timestamp_seconds",
	"Expiry in Unix seconds of the certificates that clients verify: node (renewed halfway through its lifetime) or ca.",
	[]string{"certificate"}, nil)

// collectCertificateExpiry reports the expiry times of the CA certificate and of this node's
// certificate. It omits a certificate that does not exist yet.
func (n *Node) collectCertificateExpiry(ch chan<- prometheus.Metric) {
	cl, _ := n.store.Cluster()
	self, _ := n.store.Member(n.cfg.ID)
	for name, chain := range map[string][]byte{"ca": cl.CA, "node": self.ClientCert} {
		if cert, err := keys.ParseCertificate(chain); err == nil {
			ch <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(cert.NotAfter.Unix()),
				name)
		}
	}
}
