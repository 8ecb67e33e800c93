package client

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// TokenSource returns the bearer token for the next attempt. It must be safe for concurrent use. An
// error stops the call without a retry. If the caller is not logged in, the error should match
// ErrNoToken.
type TokenSource func(context.Context) (string, error)

// ErrNoToken means that the client has no token, because it has not logged in.
var ErrNoToken = errors.New("not logged in")

// maxTokenFile is the maximum size of a token file, in bytes. A token is about 60 bytes long.
const maxTokenFile = 4 << 10

// errToken reports an invalid token. It does not quote the token, which may be a secret.
var errToken = fmt.Errorf("%w: the token is not valid: it has spaces or characters that can't be printed", ErrNoToken)

type tokenKey struct{}

// WithToken returns a context whose calls use this token instead of the one from Config.Token.
// Config.Token must still be set.
func WithToken(ctx context.Context, token string) context.Context {
	return context.WithValue(ctx, tokenKey{}, Token(token))
}

// CurrentToken returns the token that a call with ctx would use, without surrounding white space. A
// token from WithToken takes precedence over Config.Token. CurrentToken returns ErrNoToken if there
// is no token source, or if the token is empty or has spaces or characters outside printable ASCII.
// It also fails if the source fails.
func (c *Client) CurrentToken(ctx context.Context) (string, error) {
	source, ok := ctx.Value(tokenKey{}).(TokenSource)
	if !ok {
		source = c.cfg.Token
	}
	if source == nil {
		return "", ErrNoToken
	}
	token, err := source(ctx)
	if err != nil {
		return "", err
	}
	token = strings.TrimSpace(token)
	if token == "" {
		return "", fmt.Errorf("%w: the token is empty", ErrNoToken)
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errToken
	}
	return token, nil
}

// Token returns a source that always returns this token.
func Token(token string) TokenSource {
	return func(context.Context) (string, error) { return token, nil }
}

// TokenFile returns a source that rereads the first 4 KiB of a file for each attempt, so that it
// picks up new logins. The source returns ErrNoToken if the file is missing or empty, and otherwise
// wraps the errors of package os.
func TokenFile(path string) TokenSource {
	return func(context.Context) (string, error) {
		f, err := os.Open(path)
		if errors.Is(err, os.ErrNotExist) {
			return "", fmt.Errorf("%w: token file %s not found", ErrNoToken, path)
		}
		if err != nil {
			return "", fmt.Errorf("token file: %w", err)
		}
		defer f.Close()
		b, err := io.ReadAll(io.LimitReader(f, maxTokenFile))
		if err != nil {
			return "", fmt.Errorf("token file: %w", err)
		}
		token := strings.TrimSpace(string(b))
		if token == "" {
			return "", fmt.Errorf("%w: the token file %s is empty", ErrNoToken, path)
		}
		return token, nil
	}
}

// Certificate returns the TLS client certificate for the next connection. An error fails the
// handshake.
type Certificate func() (*tls.Certificate, error)

func tlsConfig(cfg Config) (*tls.Config, error) {
	conf := &tls.Config{MinVersion: tls.VersionTLS13, ServerName: hizov1.ServerName, Time: cfg.Clock}
	if cert := cfg.Certificate; cert != nil {
		conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert() }
	}
	switch {
	case cfg.PinnedKey != nil:
		pin := *cfg.PinnedKey
		// Skip the check of the certificate chain. VerifyConnection compares the server's key with
		// the pinned key instead.
		conf.InsecureSkipVerify = true
		conf.VerifyConnection = func(s tls.ConnectionState) error {
			got := sha256.Sum256(s.PeerCertificates[0].RawSubjectPublicKeyInfo)
			if subtle.ConstantTimeCompare(got[:], pin[:]) != 1 {
				return ErrPin
			}
			return nil
		}
	case len(cfg.CA) > 0:
		conf.RootCAs = x509.NewCertPool()
		if !conf.RootCAs.AppendCertsFromPEM(cfg.CA) {
			return nil, errors.New(
				"the CA file holds no certificate in PEM: use the file that `hizo cluster init` wrote")
		}
	default:
		return nil, errors.New("a CA or a pinned key is required: without them, the client can't verify servers")
	}
	return conf, nil
}

// ErrPin means that the server's key does not match Config.PinnedKey.
var ErrPin = errors.New("the server's key is not the pinned one: this is not the node that wrote the bootstrap file, or someone intercepts the connection")
