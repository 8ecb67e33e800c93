package servertest

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// API is a server with a JSON API over HTTPS.
type API struct {
	server
	authorization func() string // returns the administrator's Authorization header
}

// URL returns the HTTPS base URL of a test server that listens on port.
func URL(port int) string { return fmt.Sprintf("https://%s:%d", Host, port) }

// Do sends a request as the administrator, and returns the decoded response. body is sent as JSON
// unless it is nil.
func (s *API) Do(t testing.TB, method, path string, body map[string]any) map[string]any {
	t.Helper()
	response, err := s.request(s.authorization(), method, path, body)
	if err != nil {
		t.Fatal(err)
	}
	return response
}

// request sends one HTTP request. A status other than 2xx is returned as an error. The result is
// nil if the response body is not a JSON object.
func (s *API) request(authorization, method, path string, body map[string]any) (result map[string]any, err error) {
	var data []byte
	if body != nil {
		if data, err = json.Marshal(body); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequest(method, URL(s.Port)+path, bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if authorization != "" {
		request.Header.Set("Authorization", authorization)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(s.CA))
	client := http.Client{Timeout: Timeout, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
	}}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(response.Body)
	if response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	_ = json.Unmarshal(text, &result) // if the body is not a JSON object, result stays nil
	return result, errors.Join(err, response.Body.Close())
}

// apiTemplate creates a template data directory that holds only a TLS certificate, for the servers
// of one test.
func apiTemplate(t testing.TB, pkg, name string, patterns ...string) *template {
	t.Helper()
	testenv.Integration(t, pkg)
	bin, err := program(pkg, name, patterns...)
	must(t, err)
	a, err := accountFor("nobody")
	must(t, err)
	tpl, err := newTemplate(name, a, func(tpl *template) error { tpl.bin = bin; return nil })
	must(t, err)
	t.Cleanup(func() { must(t, tpl.supervisor.close()) })
	return tpl
}

// launch starts the server. The command and ready callbacks can read the port from s.Port.
func (s *API) launch(t testing.TB, tpl *template, name string, command func(dir string) []string, ready func() error) {
	t.Helper()
	s.CA = tpl.ca
	inner, err := tpl.launch(name, "TERM", func(dir string, port int) []string {
		s.Port = port
		return command(dir)
	}, func(int) error { return ready() })
	must(t, err)
	s.server = *inner
	s.closeAfter(t)
}

// sidePort returns a free port for a server that needs more than one.
func sidePort(t testing.TB) int {
	t.Helper()
	port, err := FreePort()
	must(t, err)
	return port
}
