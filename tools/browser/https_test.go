package browser

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
)

// turnOnHTTPS installs a web UI certificate on the nodes one at a time, as docs/operate/web-ui.md
// describes. It returns a TLS configuration that trusts the certificates.
//
// Afterward, tests reach the web UI at n1's address instead of through the load balancer of `hizod
// dev`. Installing a certificate restarts the node, and `hizod dev` exits once all of its original
// node processes are gone.
func turnOnHTTPS(t testing.TB, c *Cluster) *tls.Config {
	company, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	trusted, address := x509.NewCertPool(), strings.TrimPrefix(c.NodeURL("n1"), "http://")
	for name := range c.nodes {
		c.Kill(t, name)
		home := c.home(name)
		config, err := os.ReadFile(home + "/config.yaml")
		must(t, err)
		config = regexp.MustCompile(`(?m)^( +)name: localhost:\d+(\s+certificate:.*)?`).ReplaceAll(config,
			[]byte("${1}name: "+address+"\n${1}certificate: "+home+"/web.pem"))
		must(t, os.WriteFile(home+"/config.yaml", config, 0o600))
		var text []byte
		must(t, retry(waitTimeout, func() error { // retry until the killed process has released its seal
			text, err = exec.Command(c.bin+"/hizod", "web-request", "--config", home+"/config.yaml").Output()
			return err
		}))
		block, _ := pem.Decode(text)
		request, err := x509.ParseCertificateRequest(block.Bytes)
		must(t, err)
		cert := &x509.Certificate{
			Subject: request.Subject, DNSNames: request.DNSNames, NotBefore: time.Now(),
			NotAfter: time.Now().Add(time.Hour),
		}
		der, err := x509.CreateCertificate(rand.Reader, cert, cert, request.PublicKey, company)
		must(t, err)
		text = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
		trusted.AppendCertsFromPEM(text)
		must(t, os.WriteFile(home+"/web.pem", text, 0o600))
		c.restart(t, name)
	}
	c.URL = "https://" + address
	return &tls.Config{RootCAs: trusted}
}

// This is the only test over HTTPS. All others use the plain HTTP of `hizod dev`.
func TestThePageOverHTTPS(t *testing.T) {
	Full(t)
	c := Start(t)
	turnOnHTTPS(t, c)
	c.Hizo(t, "cluster", "transfer-leader", "n2")
	c.Hizo(t, "vault", "create", "ml")
	c.HizoIn(t, "first-password", "secret", "put", "ml/db", "password=-")
	p := c.As(t, "SecurityEngineer")
	p.Go("/secret?name=ml/db")
	p.Until(streamIsOpen + ` && performance.getEntriesByType("navigation")[0].nextHopProtocol == "h2"`)
	revealCanary(p, "first-password")
	p.Allow("net::ERR_", "status of 503")
	c.Kill(t, "n2")
	c.HizoIn(t, "second-password", "secret", "put", "ml/db", "password=-")
	waitIn(p, "#head", "v2")
	revealCanary(p, "second-password")
}
