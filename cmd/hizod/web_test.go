package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport/freeport"
)

func TestWebConfig(t *testing.T) {
	const base = "node: n1\ndata_dir: /d\nseal: {type: software}\npeers: {listen: 'a:1'}\nclients: {listen: 'a:2'}\n"
	for text, want := range map[string]string{
		"": "off",
		"web: {listen: ':3', name: h.example, certificate: c}":             "https://h.example/",
		"web: {listen: ':3', name: 'h.example:443', certificate: c}":       "https://h.example/",
		"web: {listen: ':3', name: 'h.example:4', certificate: c}":         "https://h.example:4/",
		"web: {listen: a, name: h.example, certificate: c}":                "web.listen",
		"web: {listen: ':3', name: 10.0.0.1, certificate: c}":              "web.name",
		"web: {listen: ':3', name: 'https://h.example', certificate: c}":   "web.name",
		"web: {listen: '127.0.0.1:3', name: localhost}":                    "web.certificate",
		"web: {listen: ':3', name: localhost}\ndevelopment: true":          "web.certificate",
		"web: {listen: '127.0.0.1:3', name: localhost}\ndevelopment: true": "http://localhost/",
	} {
		got := "off"
		if cfg, err := config.Parse([]byte(base + text)); err != nil {
			got = err.Error()
		} else if cfg.Web != nil {
			got = cfg.Web.Origin() + "/"
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

// In this test, OpenSSL acts as the company's CA. The node is not initialized, so it has no leader
// to forward to and serves the login page itself.
func TestWebWithTheCompanysCertificate(t *testing.T) {
	testenv.Programs(t, "openssl")
	dir := t.TempDir()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	sh := func(script string) []byte {
		t.Helper()
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		out, err := cmd.Output()
		must(err)
		return out
	}
	ports, err := freeport.Range(3)
	must(err)
	path := filepath.Join(dir, "config.yaml")
	must(os.WriteFile(path,
		fmt.Appendf(nil,
			`{node: n1, data_dir: %[1]s/data, seal: {type: software}, disk: {reserve_mib: 0}, peers: {listen: '127.0.0.1:%[2]d'},
clients: {listen: '127.0.0.1:%[3]d'}, web: {listen: '127.0.0.1:%[4]d', name: hizo.example, certificate: %[1]s/web.pem}}`, dir, ports[0], ports[1], ports[2]), 0o600))
	var request bytes.Buffer
	must((&webRequestCmd{Config: path}).Run(output{stdout: &request}))
	must(os.WriteFile(filepath.Join(dir, "web.csr"), request.Bytes(), 0o600))
	if _, err := x509.ParseECPrivateKey(sh("cat data/web-key")); err == nil {
		t.Error("the key is on the disk in the clear")
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(sh("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=CA -addext subjectAltName=DNS:hizo.example -keyout ca.key | tee ca.pem"))

	cfg, err := config.Load(path)
	must(err)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- serve(ctx, cfg, slog.New(slog.DiscardHandler), new(reload.Set)) }()
	defer func() { stop(); must(<-ended) }()
	browser := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, ForceAttemptHTTP2: true,
		TLSClientConfig: &tls.Config{RootCAs: roots,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				t.Error("the port asks for a client certificate")
				return &tls.Certificate{}, nil
			}},
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
				if conn, err := net.Dial("tcp", cfg.Web.Listen); err == nil || time.Now().After(end) {
					return conn, err
				}
			}
		},
	}}
	if _, err := browser.Get("https://hizo.example/login"); err == nil {
		t.Fatal("the web UI responds without a certificate")
	}
	const sign = "openssl x509 -req -in web.csr -CA ca.pem -CAkey ca.key -copy_extensions copy -out web.pem -set_serial "
	for _, step := range []struct {
		script string
		serial int64
	}{{sign + "1", 1}, {"cp ca.pem web.pem", 1}, {sign + "2", 2}, {"rm web.pem", 2}} {
		sh(step.script)
		got, err := browser.Get("https://hizo.example/login")
		must(err)
		got.Body.Close()
		if serial := got.TLS.PeerCertificates[0].SerialNumber.Int64(); got.StatusCode != http.StatusOK ||
			got.ProtoMajor != 2 || serial != step.serial {
			t.Errorf("after %s: %s %s with certificate %d", step.script, got.Proto, got.Status, serial)
		}
	}
	plain, err := browser.Get("http://hizo.example/login")
	must(err)
	plain.Body.Close()
	if plain.StatusCode != http.StatusBadRequest {
		t.Errorf("plain HTTP: %s", plain.Status)
	}
}

func TestWebWithUnusableFiles(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log := slog.New(slog.DiscardHandler)
	cfg, err := config.Parse(fmt.Appendf(nil,
		`{node: n1, data_dir: %[1]s, seal: {type: software}, peers: {listen: 'a:1'}, clients: {listen: 'a:2'},
web: {listen: ':3', name: hizo.example, certificate: %[1]s/web.pem}}`, t.TempDir()))
	must(err)
	s, err := openNodeSeal(cfg, log)
	must(err)
	defer s.Close()
	key, err := webKey(t.Context(), s, cfg.DataDir)
	must(err)
	page, err := newWeb(t.Context(), cfg, s, log, new(reload.Set))
	must(err)
	now := time.Now().Truncate(time.Second)
	for _, from := range []time.Time{now, now.AddDate(0, 0, 1), now.AddDate(0, 0, -1)} {
		cert := &x509.Certificate{DNSNames: []string{"hizo.example"}, NotBefore: from, NotAfter: from.Add(time.Hour)}
		der, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
		must(err)
		must(os.WriteFile(cfg.Web.Certificate, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
		got, err := page.Certificate()
		if must(err); !got.Leaf.NotBefore.Equal(now) {
			t.Errorf("a certificate for %s has replaced the valid one", from)
		}
	}

	must(os.Truncate(filepath.Join(cfg.DataDir, webKeyFile), 40))
	if page, err = newWeb(t.Context(), cfg, s, log, new(reload.Set)); err != nil {
		t.Fatalf("a damaged key stops the node: %v", err)
	}
	if _, err := page.Certificate(); err == nil {
		t.Error("the page has a certificate without a key")
	}
}
