// Package vaultsource reads the secrets of a running Vault or OpenBao server, and lists the items
// that cannot be copied to Hizo. It never writes to the server. Errors never quote a response body,
// which may contain a secret.
package vaultsource

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// maxResponse is the maximum size of a response, in bytes. It is twice the maximum size of a
// request to Vault.
const maxResponse = 64 << 20

// These errors affect only one Vault path, which is then skipped. Any other error aborts the
// import.
var (
	errDenied  = errors.New("the token is not allowed to read it")
	errMissing = errors.New("it does not exist, or its current version is deleted")
)

// Client is a minimal client for one Vault or OpenBao server. The official client would add a dozen
// module dependencies, and hizo needs only GET requests.
type Client struct {
	transport        *outbound.Transport
	address          url.URL
	token, namespace string
}

// FromEnvironment creates a client from the environment variables BAO_ADDR, BAO_TOKEN,
// BAO_NAMESPACE, BAO_CACERT, BAO_CLIENT_CERT, BAO_CLIENT_KEY and BAO_TLS_SERVER_NAME. Each falls
// back to its VAULT_ equivalent. If no token is set, it is read from ~/.vault-token.
func FromEnvironment() (*Client, error) {
	env := func(key string) string { return cmp.Or(os.Getenv("BAO_"+key), os.Getenv("VAULT_"+key)) }
	address, err := url.Parse(strings.TrimSuffix(env("ADDR"), "/"))
	if err != nil || address.Host == "" {
		return nil, errors.New(
			"set VAULT_ADDR or BAO_ADDR to the address of the server, such as https://vault.example:8200")
	}
	c := &Client{address: *address, token: env("TOKEN"), namespace: env("NAMESPACE")}
	if home, err := os.UserHomeDir(); err == nil && c.token == "" {
		text, _ := os.ReadFile(filepath.Join(home, ".vault-token")) // a missing token is reported below
		c.token = strings.TrimSpace(string(text))
	}
	if c.token == "" {
		return nil, errors.New("no Vault token found: run `vault login`, or set VAULT_TOKEN or BAO_TOKEN")
	}
	conf := &tls.Config{ServerName: env("TLS_SERVER_NAME")}
	if path := env("CACERT"); path != "" {
		pem, err := os.ReadFile(path)
		if conf.RootCAs = x509.NewCertPool(); err != nil || !conf.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("the CA of Vault, %s: %w", path,
				cmp.Or(err, errors.New("it has no certificate in PEM")))
		}
	}
	if path := env("CLIENT_CERT"); path != "" {
		pair, err := tls.LoadX509KeyPair(path, env("CLIENT_KEY"))
		if err != nil {
			return nil, fmt.Errorf("the client certificate for Vault: %w", err)
		}
		conf.Certificates = []tls.Certificate{pair}
	}
	c.transport = outbound.New(outbound.Config{TLS: conf, KeepAlive: true, MaxBody: maxResponse})
	return c, nil
}

// get sends a GET request and decodes the "data" member of the response.
func (c *Client) get(ctx context.Context, path, query string, data any) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	u := c.address
	u.Path, u.RawQuery = u.Path+"/v1/"+path, query
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return err
	}
	req.Header = http.Header{
		"X-Vault-Token": {c.token}, "X-Vault-Namespace": {c.namespace}, "X-Vault-Request": {"true"},
	}
	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return &url.Error{Op: "Get", URL: u.Redacted(), Err: err}
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	defer clear(body)
	switch {
	case err != nil:
		return fmt.Errorf("%q: %w", path, err)
	case resp.StatusCode/100 == 3:
		return errors.New("the token is not sent after a redirect: set VAULT_ADDR to the active node")
	case resp.StatusCode == http.StatusForbidden:
		return errDenied
	case resp.StatusCode == http.StatusNotFound:
		return errMissing
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%q: Vault returned status %d: check `vault status`, and repeat the import", path,
			resp.StatusCode)
	case json.Unmarshal(body, &struct{ Data any }{data}) != nil:
		return fmt.Errorf("%q: the response is malformed: check VAULT_ADDR", path)
	}
	return nil
}

// list returns the names of the entries in a folder. Names of subfolders end in a slash.
func (c *Client) list(ctx context.Context, path string) ([]string, error) {
	var data struct{ Keys []string }
	err := c.get(ctx, path, "list=true", &data)
	if errors.Is(err, errMissing) {
		err = nil
	}
	return data.Keys, err
}
