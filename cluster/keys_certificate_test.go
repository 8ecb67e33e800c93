package cluster_test

import (
	"crypto/x509"
	"slices"
	"testing"

	"github.com/hizo/hizo/cluster/clustertest"
)

func TestCertificatesFollowTheLeadersNames(t *testing.T) {
	t.Parallel()
	names := []string{"old.example"}
	c := clustertest.Start(t, clustertest.Options{ClientNames: names})
	allHave := func(name, gone string) {
		c.Await("certificates for "+name, func() bool {
			return !slices.ContainsFunc(c.Nodes, func(n *clustertest.Node) bool {
				shown, err := n.Keys().ClientCertificate()
				if err != nil {
					return true
				}
				cert, err := x509.ParseCertificate(shown.Certificate[0])
				return err != nil || cert.VerifyHostname(name) != nil || cert.VerifyHostname(gone) == nil
			})
		})
	}
	allHave("old.example", "192.0.2.1")
	names[0] = "192.0.2.1"
	next := c.Nodes[(slices.Index(c.Nodes, c.Leader())+1)%len(c.Nodes)]
	c.Stop(next)
	c.Restart(next)
	c.AwaitReady()
	c.Transfer(c.Leader(), next)
	allHave("192.0.2.1", "old.example")
}
