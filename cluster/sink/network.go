package sink

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

// networkTimeout limits each handshake, write, response and request. Without it, a slow receiver
// could block the sender for minutes.
const networkTimeout = 10 * time.Second

// timeoutKey is the context key by which a worker extends networkTimeout for a slow receiver.
type timeoutKey struct{}

// timeoutOf returns networkTimeout, or the longer timeout that ctx holds.
func timeoutOf(ctx context.Context) time.Duration {
	extended, _ := ctx.Value(timeoutKey{}).(time.Duration)
	return max(networkTimeout, extended)
}

// endpoint holds the connection settings that all network senders share.
type endpoint struct {
	url     *url.URL
	tls     *tls.Config
	token   secret.Bytes // shares its memory with Settings.Credential
	options map[string]string
	dial    outbound.DialFunc
}

// newEndpoint parses the sink options "url", "ca" and "cert". The `more` argument lists additional
// allowed options; any other option is an error. The sink's credential holds a token, the PEM
// private key of the client certificate, or both (key first).
func newEndpoint(s Settings, scheme string, more ...string) (*endpoint, error) {
	options, err := onlyOptions(s, append([]string{"url", "ca", "cert"}, more...)...)
	if err != nil {
		return nil, err
	}
	e := &endpoint{options: options, dial: s.Dial}
	if e.url, err = url.Parse(e.options["url"]); err != nil || e.url.Scheme != scheme || e.url.Hostname() == "" {
		return nil, fmt.Errorf("option url must begin with %s://HOST", scheme)
	}
	if e.url.User != nil {
		return nil, errors.New("option url is not kept secret, so it can't hold a login; use --credential-file")
	}
	if strings.Contains(e.options["ca"]+e.options["cert"], "PRIVATE KEY") {
		return nil, errors.New("options are not kept secret, so they can't hold a private key; use --credential-file")
	}
	e.tls = &tls.Config{MinVersion: tls.VersionTLS12, ServerName: e.url.Hostname()}
	if ca, ok := e.options["ca"]; ok {
		if e.tls.RootCAs, err = parseCA(ca); err != nil {
			return nil, err
		}
	}
	token := s.Credential.Reveal()
	if cert, ok := e.options["cert"]; ok {
		pair, err := tls.X509KeyPair([]byte(cert), token)
		if err != nil {
			return nil, errors.New(
				"option cert must be a PEM certificate, and the credential file must begin with its key")
		}
		e.tls.Certificates = []tls.Certificate{pair}
		for block, rest := pem.Decode(token); block != nil; block, rest = pem.Decode(rest) {
			clear(block.Bytes)
			token = rest
		}
	}
	token = bytes.TrimSpace(token)
	if bytes.ContainsFunc(token, func(r rune) bool { return r < ' ' }) {
		return nil, errors.New("the credential must be a token on one line, or the key that belongs to option cert")
	}
	e.token = secret.New(token)
	return e, nil
}

// parseCA parses the option "ca".
func parseCA(text string) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(text)) {
		return nil, errors.New("option ca holds no PEM certificate; give a file as ca=@FILE")
	}
	return pool, nil
}
