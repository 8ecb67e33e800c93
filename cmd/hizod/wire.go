package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/cloud/kms"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/command"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/httpkey"
	"github.com/hizo/hizo/cluster/target/ldap"
	"github.com/hizo/hizo/cluster/target/mariadb"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/rabbitmq"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/s3"
	"github.com/hizo/hizo/cluster/target/webhook"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/pkcs11"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/seal/tpm"
	"github.com/hizo/hizo/transport"
)

// This file is the only one that selects concrete implementations. It does so for seals, rotation
// targets, lease targets and the transport.

// openSeal opens the configured seal: the HSM, TPM, KMS or key file that holds the node's keys.
func openSeal(cfg config.Seal, log *slog.Logger) (seal.Seal, error) {
	switch cfg.Type {
	case "pkcs11":
		return pkcs11.Open(pkcs11Config(cfg))
	case "tpm":
		t, err := cfg.TPM.Load()
		if err != nil {
			return nil, err
		}
		return tpm.Open(t)
	case "aws-kms", "gcp-kms":
		s, err := kms.Open(context.Background(), cfg.KMS())
		if err != nil {
			return nil, err
		}
		log.Info("connected to the KMS with "+s.Describe().Product, "signing_key", cfg.SigningKey, "mac_key", cfg.MACKey)
		return s, nil
	case "software":
		log.Warn("the keys of this node are not in hardware: anyone who copies the key file and the data directory has its share of the root key; use a TPM or an HSM in production",
			"file", cfg.Software.File)
		s, err := software.Open(cfg.Software.File)
		if errors.Is(err, seal.ErrInUse) {
			err = fmt.Errorf("%w (is hizod still running here? stop it first)", err)
		}
		return s, err
	}
	return nil, fmt.Errorf("seal.type: %q is unknown", cfg.Type)
}

func pkcs11Config(cfg config.Seal) pkcs11.Config {
	p := cfg.PKCS11
	return pkcs11.Config{
		Module: p.Module, TokenLabel: p.TokenLabel, TokenSerial: p.TokenSerial,
		PINFile: p.PINFile, KeyPrefix: p.KeyPrefix, RejectionFile: cfg.RejectionFile, Identity: cfg.Identity,
	}
}

// openScratchSeal creates temporary keys in the configured HSM or TPM, and returns a seal that uses
// them. For a software seal, it uses a temporary key file. The caller must close the seal, and then
// call `remove` to delete the keys.
func openScratchSeal(cfg config.Seal) (s seal.Seal, remove func() error, err error) {
	switch cfg.Type {
	case "pkcs11":
		scratch, err := pkcs11.NewScratch(pkcs11Config(cfg))
		if err != nil {
			return nil, nil, err
		}
		if s, err = scratch.Open(); err != nil {
			return nil, nil, errors.Join(err, scratch.Clear())
		}
		return s, scratch.Clear, nil
	case "tpm":
		t, err := cfg.TPM.Load()
		if err != nil {
			return nil, nil, err
		}
		scratch, err := tpm.OpenScratch(t)
		if err != nil {
			return nil, nil, err
		}
		return scratch, scratch.Remove, nil
	case "aws-kms", "gcp-kms":
		return openScratchKMS(context.Background(), cfg)
	case "software":
		dir, err := os.MkdirTemp("", "hizod-check-")
		if err != nil {
			return nil, nil, err
		}
		remove = func() error { return os.RemoveAll(dir) }
		if s, err = software.Open(filepath.Join(dir, "key")); err != nil {
			return nil, nil, errors.Join(err, remove())
		}
		return s, remove, nil
	}
	return nil, nil, fmt.Errorf("seal.type: %q is unknown", cfg.Type)
}

// openScratchKMS is openScratchSeal for a KMS. It uses the node's KMS keys, with temporary handle files.
func openScratchKMS(ctx context.Context, cfg config.Seal) (s *kms.Seal, remove func() error, err error) {
	if cfg.KMSDir, err = os.MkdirTemp("", "hizod-check-"); err != nil {
		return nil, nil, err
	}
	remove = func() error { return os.RemoveAll(cfg.KMSDir) }
	if s, err = kms.Open(ctx, cfg.KMS()); err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	return s, remove, nil
}

// fingerprint returns the SHA-256 of the PKIX encoding of a node's identity key, in hex.
func fingerprint(s seal.Seal) (string, error) { return seal.Fingerprint(s.Identity()) }

// rotationTargets returns an implementation for each kind of server whose credentials can be
// rotated.
func rotationTargets(cfg config.Rotation, members *cluster.Directory) (map[string]target.Target, error) {
	commands := make(map[string]command.Program, len(cfg.Commands))
	for name, c := range cfg.Commands {
		commands[name] = command.Program(c)
	}
	programs, err := command.New(commands)
	if err != nil {
		return nil, err
	}
	guard := target.Guard{Allow: cfg.WebhookAllow.Prefixes(), Cluster: func() []string { return memberHosts(members) }}
	return map[string]target.Target{
		"generated":  generated.New(),
		"postgresql": postgres.New(),
		"mariadb":    mariadb.New(),
		"mysql":      mariadb.NewMySQL(),
		"redis":      redis.New(),
		"ldap":       ldap.New(),
		"s3":         s3.New(guard),
		"webhook":    webhook.New(guard),
		"http-key":   httpkey.New(guard),
		"rabbitmq":   rabbitmq.New(),
		"command":    programs,
	}, nil
}

// memberHosts returns the host names of the cluster's nodes.
func memberHosts(members *cluster.Directory) []string {
	var hosts []string
	for _, id := range members.IDs() {
		if p, ok := members.Peer(id); ok {
			if host, _, err := net.SplitHostPort(p.Addr); err == nil {
				hosts = append(hosts, host)
			}
		}
	}
	return hosts
}

// newRotations returns the engine that rotates secrets while this node is the leader.
func newRotations(cfg config.Rotation, members *cluster.Directory, log *slog.Logger) (*rotate.Engine, error) {
	targets, err := rotationTargets(cfg, members)
	if err != nil {
		return nil, err
	}
	return rotate.New(rotate.Config{Targets: targets, Logger: log}), nil
}

// leaseUsers returns a driver for each kind of database in which Hizo can create temporary users,
// keyed by the kind.
func leaseUsers() map[string]target.Users {
	return map[string]target.Users{
		"postgresql": postgres.NewUsers(),
		"mariadb":    mariadb.NewUsers(),
		"mysql":      mariadb.NewMySQLUsers(),
		"redis":      redis.NewUsers(),
	}
}

// newLeases returns the engine that creates a temporary database user for each lease. While this
// node is the leader, the engine also drops those users.
func newLeases(log *slog.Logger) *lease.Engine {
	return lease.New(lease.Config{Users: leaseUsers(), Logger: log})
}

// openNode starts the node.
func openNode(
	cfg *config.Config, log *slog.Logger, metrics prometheus.Registerer, s seal.Seal, dir *cluster.Directory,
	mux *transport.Mux, tasks ...cluster.LeaderTask,
) (*cluster.Node, error) {
	conf := cluster.Config{
		ID: cfg.Node, DataDir: cfg.DataDir,
		AdvertisePeer: cfg.Peers.Advertise, AdvertiseClient: cfg.Clients.Advertise, ClientNames: cfg.Clients.Names,
		Seal: s, Directory: dir, Transport: mux,
		PreferredLeader: cfg.Raft.PreferredLeader,
		Profile:         cluster.Profile(cfg.Raft.Profile), SnapshotBytes: int64(cfg.Raft.SnapshotMiB) << 20,
		CatchUpBytes: int64(cfg.Raft.CatchUpMiB) << 20,
		Development:  cfg.Development, Clock: cfg.Clock, Logger: log, Metrics: metrics,
		DiskReserve: uint64(*cfg.Disk.ReserveMiB) << 20, Seeds: func() []string { return cfg.Peers.Seeds },
		Exit: func(code int, why error) {
			log.Error("this node stops", "error", why)
			exit(code)
		},
	}
	if cfg.Gossip.Listen != "" {
		conf.Gossip = gossipStarter(cfg.Gossip, log)
	}
	return cluster.Open(conf, tasks...)
}
