package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"strings"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/web"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/transport"
)

// WebConfig is the port for browsers. The leader serves the page, so all nodes need it.
type WebConfig struct {
	Listen string `yaml:"listen"`
	// Name is the DNS name that people use for all nodes, with the port unless that is 443. Passkeys belong to the DNS name, so a new
	// one makes all of them useless.
	Name string `yaml:"name"`
	// Certificate is a PEM file with the chain for the key of `hizod web-request`. It is read again when it changes. Only a
	// development cluster on loopback works without one.
	Certificate string `yaml:"certificate"`
}

var webName = regexp.MustCompile(`^[a-z0-9.-]+(:[1-9][0-9]{0,4})?$`)

func (w *WebConfig) host() string {
	host, _, _ := strings.Cut(w.Name, ":")
	return host
}

// origin is the page's address as browsers write it (RFC 6454, section 6.2).
func (w *WebConfig) origin() string {
	if w.Certificate == "" {
		return "http://" + strings.TrimSuffix(w.Name, ":80")
	}
	return "https://" + strings.TrimSuffix(w.Name, ":443")
}

func (w *WebConfig) check(development bool, bad func(string, ...any)) {
	host, _, err := net.SplitHostPort(w.Listen)
	if err != nil {
		bad("web.listen: %q is not HOST:PORT", w.Listen)
	}
	if net.ParseIP(w.host()) != nil || !cluster.IsClientName(w.host()) || !webName.MatchString(w.Name) {
		bad("web.name: %q is not a DNS name in lower case, which passkeys need; write for example hizo.example.com or hizo.example.com:8443", w.Name)
	}
	if local := development && w.host() == "localhost" && net.ParseIP(host).IsLoopback(); w.Certificate == "" && !local {
		bad("web.certificate: missing; name the file for the certificate, then `hizod web-request` prints the request for your CA")
	}
}

// newWeb returns the configuration of the page, or nil if it is off.
func newWeb(ctx context.Context, cfg *Config, s seal.Seal, log *slog.Logger) (*api.WebConfig, error) {
	if cfg.Web == nil {
		return nil, nil
	}
	conf := &api.WebConfig{Origin: cfg.Web.origin(), Handler: func(conn grpc.ClientConnInterface) http.Handler {
		return web.New(conn, web.Options{Name: cfg.Web.host(), Logger: log})
	}}
	if cfg.Web.Certificate != "" {
		key, err := webKey(ctx, s, cfg.DataDir)
		if errors.Is(err, seal.ErrAuth) { // no restart would help, and the cluster needs this node's vote
			log.Error("the web page has no key; delete the file, and get a new certificate with `hizod web-request`", "error", err)
			conf.Certificate = func() (*tls.Certificate, error) { return nil, err }
			return conf, nil
		}
		if err != nil {
			return nil, err
		}
		conf.Certificate = (&webCertificate{WebConfig: cfg.Web, key: key, log: log}).get
		_, _ = conf.Certificate() // logs what is wrong; jobs need their secrets also while the page has no certificate
	}
	return conf, nil
}

// serveWeb serves browsers in the background, and calls ended when a listener ends.
func serveWeb(cfg *WebConfig, log *slog.Logger, node *cluster.Node, mux *transport.Mux, srv *api.Server, ended func(error)) error {
	if cfg == nil {
		return mux.Browsers().Close()
	}
	l, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return fmt.Errorf("web.listen: %w", err)
	}
	leader := func() (id, port string) {
		id, port = node.ClientsGoTo()
		if _, sealed := node.Keyring(); sealed != nil || port != "" {
			return "", "" // the page says what this node waits for
		}
		return id, ""
	}
	leaderless := func() bool { _, known := node.Leader(); return !known }
	l = transport.NewSplicer(l, transport.SpliceConfig{Mux: mux, Browsers: true, Leader: leader, Leaderless: leaderless, Changed: node.LeaderChanged, Logger: log})
	go func() { ended(srv.ServeWeb(l)) }()
	go func() { ended(srv.ServeWeb(mux.Browsers())) }()
	return nil
}
