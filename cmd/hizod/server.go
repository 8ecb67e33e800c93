package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/daemon"
	"github.com/hizo/hizo/transport"
)

// closeTimeout is the time limit for each of two shutdown steps: transferring leadership, and
// waiting for in-flight calls to finish.
const closeTimeout = 5 * time.Second

type serverCmd struct {
	Config string `required:"" type:"path" help:"Configuration file (YAML)."`
}

// Run serves until SIGINT or SIGTERM. SIGHUP reloads the log level and the certificate files.
func (c *serverCmd) Run(out output) error {
	daemon.CaptureOutput()
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	settings := new(reload.Set)
	log, level := out.daemonize(cfg.Log, settings)
	settings.Add("log.level", func() error {
		now, err := config.Load(c.Config)
		if err == nil {
			now.Log.SetLevel(level)
		}
		return err
	})
	limitMemory()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	return serve(ctx, cfg, log, settings)
}

// serve runs one node. It starts the components in dependency order: the health probe port, the
// seal, the peer port, the node and the client port. It stops them in reverse order. It registers
// the certificate files in `settings`, so that SIGHUP reloads them.
func serve(ctx context.Context, cfg *config.Config, log *slog.Logger, settings *reload.Set) (err error) {
	if err := lockMemory(cfg); err != nil {
		return err
	}
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	manager := newNotifier(log)
	watch, err := startObserving(cfg, log, settings)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, watch.Close()) }()
	if err := cfg.CheckTPMPrepared(); err != nil {
		return err
	}
	s, err := openNodeSeal(cfg, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if cfg.Seal.Type != "software" { // openSeal has logged a warning for a software seal
		log.Info("the keys of this node are in a PKCS#11 token, a TPM or a KMS", "seal", cfg.Seal.Type)
	}
	fp, err := fingerprint(s)
	if err != nil {
		return err
	}

	directory := cluster.NewDirectory()
	mux, err := transport.Listen(transport.Config{
		Addr: cfg.Peers.Listen, ID: cfg.Node, Signer: s.Identity(), Directory: directory, Logger: log,
	})
	if err != nil {
		return fmt.Errorf("peers.listen: %w", err)
	}
	defer mux.Close()

	rotations, err := newRotations(cfg.Rotation, directory, log)
	if err != nil {
		return err
	}
	metrics := prometheus.NewRegistry()
	leases := newLeases(log)
	backups, err := newBackups(cfg.Backup, log, metrics, settings)
	if err != nil {
		return err
	}
	sinks := newSinks(cfg.Audit, cfg.Development, directory, log, metrics)
	// Write the marker files in the audit sink directories in the background, so that a hung
	// network file system cannot block startup.
	go markSinkDirectories(cfg.Audit, cfg.Node, log)
	tasks := []cluster.LeaderTask{rotations.RunLeaderTask, leases.RunLeaderTask, sinks.RunLeaderTask}
	if backups != nil {
		tasks = append(tasks, backups.RunLeaderTask)
	}
	node, err := openNode(cfg, log, metrics, s, directory, mux, tasks...)
	if err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		err = errors.Join(err, node.Close(closing))
	}()
	if err := writeIdentity(cfg.DataDir, s); err != nil {
		return err
	}

	boot := bootstrapFile{path: filepath.Join(cfg.DataDir, "bootstrap")}
	switch {
	case node.Initialized():
		boot.remove(log)
	case cfg.Join == nil:
		if err := boot.write(cfg, node.Keys().ServingKey()); err != nil {
			return err
		}
		log.Info("this node waits to be initialized: hizo cluster init --bootstrap FILE", "file", boot.path,
			"identity_sha256", fp)
	}
	serving := api.Config{
		Node: node, BootstrapToken: boot.token, Development: cfg.Development, Clock: cfg.Clock, Logger: log,
		Version: about.Build(), Rotations: rotations, Leases: leases, Sinks: sinks,
		Metrics: metrics,
	}
	serving.Limits.Rates.Logins = cfg.Clients.Logins.Rate()
	if backups != nil {
		serving.Backups = backupAdapter{backups, node}
	}
	if cfg.VaultAPI != nil {
		serving.Vault = vaultOptions(cfg).New
	}
	if serving.Web, err = newWeb(ctx, cfg, s, log, settings); err != nil {
		return err
	}
	serving.Tracer = watch.Tracer()
	srv, err := api.New(serving)
	if err != nil {
		return err
	}
	watch.Attach(node, metrics)
	running, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go target.WatchMembers(running, func() []string { return memberHosts(directory) })
	listener, err := listenClients(cfg, log, node, mux)
	if err != nil {
		return err
	}
	if addr := cfg.VaultAddr(); addr != "" {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return errors.Join(fmt.Errorf("vault_api.listen: %w", err), listener.Close())
		}
		go func() { cancel(srv.Serve(forwardToLeader(l, log, node, mux))) }()
	}
	if err := serveWeb(cfg.Web, log, node, mux, srv, cancel); err != nil {
		return errors.Join(err, listener.Close())
	}
	go func() { cancel(srv.Serve(listener)) }()
	go func() { cancel(srv.Serve(mux.Clients())) }()
	go func() {
		if err := joinCluster(running, cfg, log, node, fp); err != nil {
			cancel(err)
		}
	}()
	go boot.removeOnceInitialized(running, log, node)
	go manager.follow(running, node.Status)

	<-running.Done()
	watch.Stopping()
	closing, stop := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer stop()
	if node.IsLeader() {
		// Transfer leadership before closing the client port, so that this node can still tell
		// clients who the new leader is.
		_ = node.TransferLeadership(closing, "") // TransferLeadership logs its own failure, and the node stops anyway
	}
	srv.Shutdown(closing)
	if ctx.Err() != nil {
		log.Info("stopped by signal")
		return nil
	}
	return context.Cause(running)
}

// listenClients opens the client port. If clients.splice is set, a follower forwards the port's
// connections to the leader.
func listenClients(cfg *config.Config, log *slog.Logger, node *cluster.Node, mux *transport.Mux) (net.Listener, error) {
	l, err := net.Listen("tcp", cfg.Clients.Listen)
	if err != nil {
		return nil, fmt.Errorf("clients.listen: %w", err)
	}
	if cfg.Clients.Splice {
		return forwardToLeader(l, log, node, mux), nil
	}
	return l, nil
}

// forwardToLeader forwards the connections of a listener to the leader while this node is a
// follower.
func forwardToLeader(l net.Listener, log *slog.Logger, node *cluster.Node, mux *transport.Mux) net.Listener {
	return transport.NewSplicer(l, transport.SpliceConfig{
		Mux: mux, Leader: node.ProxyTarget, Changed: node.LeaderChanged, Logger: log,
	})
}
