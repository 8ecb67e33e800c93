package main

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/cmd/internal/daemon"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/limit"
)

// pgbouncerCmd runs a postgres.Companion: a small server on the PgBouncer machine that updates
// PgBouncer's auth_file when Hizo rotates a database password. The server needs no local Hizo node
// and no Hizo login. It is safe to kill at any time.
type pgbouncerCmd struct {
	Listen   string   `default:":6433" placeholder:"ADDRESS" help:"Address to listen on (default :6433). It must be reachable at the rotation's auth_file_at address."`
	AuthFile string   `required:"" placeholder:"FILE" help:"PgBouncer's auth_file. Its directory must be writable."`
	PidFile  string   `required:"" placeholder:"FILE" help:"Path to PgBouncer's PID file."`
	Roles    []string `required:"" placeholder:"ROLE" help:"Database roles whose auth_file entries can be updated."`
	KeyFile  string   `required:"" placeholder:"FILE" help:"File with the request signing key. It must match the pgbouncer_key field of the administrator's secret."`
	TLSCert  string   `name:"tls-cert" placeholder:"FILE" help:"Certificate in PEM, for example PgBouncer's own."`
	TLSKey   string   `name:"tls-key" placeholder:"FILE" help:"Private key of the certificate."`
	NoTLS    bool     `name:"no-tls" help:"Listen without TLS. The rotation must set tls=disable."`
}

// companionConnections limits open connections, so that unauthenticated clients cannot exhaust the
// file descriptors needed to write auth_file.
const companionConnections = 64

func (c *pgbouncerCmd) Run(out output) error {
	daemon.CaptureOutput()
	listener, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	settings := new(reload.Set)
	log, _ := out.daemonize(config.Log{Level: "info"}, settings)
	return c.serve(listener, log, settings)
}

func (c *pgbouncerCmd) serve(listener net.Listener, log *slog.Logger, settings *reload.Set) error {
	if c.NoTLS != (c.TLSCert == "") || c.NoTLS != (c.TLSKey == "") {
		return errors.New("give either --tls-cert and --tls-key, or --no-tls")
	}
	key, err := os.ReadFile(c.KeyFile)
	if err != nil {
		return err
	}
	if key = bytes.TrimSpace(key); len(key) < postgres.CompanionKeySize {
		return fmt.Errorf("the key in %s has fewer than %d bytes: generate one with `openssl rand -hex 32`", c.KeyFile,
			postgres.CompanionKeySize)
	}
	// resolve symbolic links, so that a write replaces the target and not the link
	authFile, err := filepath.EvalSymlinks(c.AuthFile)
	if err != nil {
		return err
	}
	server := http.Server{
		ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second, MaxHeaderBytes: 8 << 10,
		// Log HTTP server errors only at debug level, because unauthenticated clients can trigger
		// them.
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		Handler: &postgres.Companion{
			AuthFile: authFile, PIDFile: c.PidFile, Roles: c.Roles, Key: secret.Copy(key),
			Report: func(role string, err error) {
				if err != nil {
					log.Error("a request has failed", "role", role, "error", err)
				} else {
					log.Info("auth_file is updated", "role", role)
				}
			},
		},
	}
	listener = limit.NewBudget(time.Second, limit.NewKnownNetworks(nil)).Listener(listener, func(netip.Addr) {})
	listener = limit.NewPublicSlots(companionConnections).Listener(listener, func(netip.Addr) {})
	log.Info("listening", "address", listener.Addr().String())
	if c.NoTLS {
		return server.Serve(listener)
	}
	var certificate atomic.Pointer[tls.Certificate]
	load := func() error {
		loaded, err := tls.LoadX509KeyPair(c.TLSCert, c.TLSKey)
		if err == nil {
			certificate.Store(&loaded)
		}
		return err
	}
	if err := load(); err != nil {
		return err
	}
	settings.Add("--tls-cert", load)
	server.TLSConfig = &tls.Config{
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate.Load(), nil },
	}
	return server.ServeTLS(listener, "", "")
}
