package config

import (
	"net"
	"regexp"
	"strings"

	"github.com/hizo/hizo/cluster"
)

// Web configures the port of the web UI. The leader serves the UI, so all nodes need this section.
type Web struct {
	// Required. Listen address, as HOST:PORT.
	Listen string `yaml:"listen"`
	// Required. DNS name under which browsers reach all nodes. Include the port if it is not 443.
	// Changing the DNS name invalidates all passkeys.
	Name string `yaml:"name"`
	// PEM certificate chain for the key from `hizod web-request`. It is reloaded when it changes.
	// Required, except in a development cluster on loopback.
	Certificate string `yaml:"certificate"`
}

var webName = regexp.MustCompile(`^[a-z0-9.-]+(:[1-9][0-9]{0,4})?$`)

// Host returns Name without the port.
func (w *Web) Host() string {
	host, _, _ := strings.Cut(w.Name, ":")
	return host
}

// Origin returns the origin of the web UI (RFC 6454, section 6.2).
func (w *Web) Origin() string {
	if w.Certificate == "" {
		return "http://" + strings.TrimSuffix(w.Name, ":80")
	}
	return "https://" + strings.TrimSuffix(w.Name, ":443")
}

func (w *Web) check(development bool, p *problems) {
	host, _ := p.address("web.listen", w.Listen)
	if net.ParseIP(w.Host()) != nil || !cluster.IsClientName(w.Host()) || !webName.MatchString(w.Name) {
		p.addf("web.name: %q is not a DNS name in lower case, which passkeys need; write for example hizo.example.com or hizo.example.com:8443", w.Name)
	}
	if local := development && w.Host() == "localhost" && net.ParseIP(host).IsLoopback(); w.Certificate == "" &&
		!local {
		p.addf("web.certificate: missing; name the file for the certificate, then `hizod web-request` prints the request for your CA")
	}
}
