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

func TestClientNamesWaitForTheirLevel(t *testing.T) {
	t.Parallel()
	levels := map[string]uint32{"n1": 4, "n2": 4, "n3": 4}
	c := clustertest.Start(t, clustertest.Options{ClientNames: []string{"hizo.example"}, Levels: levels})
	count := func() (certified, named int) {
		for _, n := range c.Nodes {
			shown, err := n.Keys().ClientCertificate()
			if err != nil {
				continue
			}
			if cert, err := x509.ParseCertificate(shown.Certificate[0]); err == nil && cert.Issuer.CommonName != n.ID {
				certified++
				if cert.VerifyHostname("hizo.example") == nil {
					named++
				}
			}
		}
		return certified, named
	}
	c.Await("certificates", func() bool { certified, _ := count(); return certified == 3 })
	if _, named := count(); named > 0 {
		t.Fatalf("%d certificates have the name at level 4", named)
	}
	for _, n := range c.Nodes {
		levels[n.ID] = 5
		c.Stop(n)
		c.Restart(n)
		c.AwaitReady()
	}
	c.Await("the name at level 5", func() bool { _, named := count(); return named == 3 })
}
