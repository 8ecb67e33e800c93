package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/web"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/transport"
)

// newWeb returns the configuration of the web UI, or nil if the web UI is disabled.
func newWeb(
	ctx context.Context, cfg *config.Config, s seal.Seal, log *slog.Logger, settings *reload.Set,
) (*api.WebConfig, error) {
	if cfg.Web == nil {
		return nil, nil
	}
	conf := &api.WebConfig{Origin: cfg.Web.Origin(), Handler: func(conn grpc.ClientConnInterface) http.Handler {
		return web.New(conn, web.Options{Name: cfg.Web.Host(), Logger: log})
	}}
	if cfg.Web.Certificate != "" {
		key, err := webKey(ctx, s, cfg.DataDir)
		// The web UI's key can't be decrypted. Start the node anyway, because the cluster may need
		// it for quorum.
		if errors.Is(err, seal.ErrAuth) {
			log.Error("the web UI has no key; delete the file, and get a new certificate with `hizod web-request`",
				"error", err)
			conf.Certificate = func() (*tls.Certificate, error) { return nil, err }
			return conf, nil
		}
		if err != nil {
			return nil, err
		}
		certificate := &webCertificate{Web: cfg.Web, key: key, log: log}
		conf.Certificate, conf.ReloadFailed = certificate.get, certificate.reloadFailed
		settings.Add("web.certificate", certificate.reload)
		// Load the certificate now, so that any problem is logged at startup. Ignore the error,
		// because the node must serve API clients even if the web UI has no certificate.
		_, _ = conf.Certificate()
	}
	return conf, nil
}

// serveWeb serves the web UI in the background. When one of its listeners stops, it calls the
// `ended` function with the error.
func serveWeb(
	cfg *config.Web, log *slog.Logger, node *cluster.Node, mux *transport.Mux, srv *api.Server, ended func(error),
) error {
	if cfg == nil {
		return mux.Browsers().Close()
	}
	l, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return fmt.Errorf("web.listen: %w", err)
	}
	leader := func() (id, port string) {
		id, port = node.ProxyTarget()
		if _, sealed := node.Keyring(); sealed != nil || port != "" {
			// This node is sealed, or the cluster does not trust it. Do not forward the browser to
			// the leader, so that this node's own login page can explain the problem.
			return "", ""
		}
		return id, ""
	}
	leaderless := func() bool { _, known := node.Leader(); return !known }
	l = transport.NewSplicer(l, transport.SpliceConfig{
		Mux: mux, Browsers: true, Leader: leader, Leaderless: leaderless, Changed: node.LeaderChanged, Logger: log,
	})
	go func() { ended(srv.ServeWeb(l)) }()
	go func() { ended(srv.ServeWeb(mux.Browsers())) }()
	return nil
}
