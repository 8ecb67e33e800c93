// Package config reads and validates the YAML configuration file of a node. The comments on the
// struct fields are written for operators, because docs/reference/configuration.md is generated
// from them.
package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/cloud/kms"
	"github.com/hizo/hizo/cmd/internal/timespan"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/transport/limit"
)

// maxFileSize is the maximum size of a configuration file, in bytes. Typical files are under 4 KiB.
const maxFileSize = 1 << 20

// rejectionFile is the name of the file in data_dir that records that the HSM rejected the PIN.
const rejectionFile = "pin-rejected"

// Config is the configuration file of a node. It holds no secrets. For the HSM's PIN and the join
// token, it holds only the paths of the files that contain them.
type Config struct {
	// Required. Name of this node, unique in the cluster. It cannot be changed.
	Node string `yaml:"node"`
	// Required. Directory for the Raft log, state, snapshots and key shares, with mode 0700.
	DataDir string `yaml:"data_dir"`
	// Port for Raft and other traffic between nodes. Allow only nodes to reach it.
	Peers Peers `yaml:"peers"`
	// Port for the gRPC and HTTP API.
	Clients Clients `yaml:"clients"`
	// Optional port (TCP and UDP) for discovering the addresses of other nodes.
	Gossip Gossip `yaml:"gossip"`
	// Where the node keeps its keys: in a TPM, an HSM, a cloud KMS or a file.
	Seal Seal `yaml:"seal"`
	// Joins an existing cluster. Omit this section on the first node, which waits for `hizo cluster
	// init`.
	Join *Join `yaml:"join"`
	// Elections, snapshots and log retention.
	Raft Raft `yaml:"raft"`
	// The server log, which is written to standard error.
	Log Log `yaml:"log"`
	// Programs and networks that secret rotations can use. Use the same settings on all nodes.
	Rotation Rotation `yaml:"rotation"`
	// Protection against a full disk.
	Disk Disk `yaml:"disk"`
	// Destination, schedule and retention of backups. Use the same settings on all nodes.
	Backup Backup `yaml:"backup"`
	// Destinations that audit sinks can use. Use the same settings on all nodes.
	Audit Audit `yaml:"audit"`
	// Health probes, metrics and traces.
	Observe Observe `yaml:"observe"`

	// Enables the Vault-compatible API. Set it on all nodes.
	VaultAPI *VaultAPI `yaml:"vault_api"`
	// Enables the web UI. Set it on all nodes.
	Web *Web `yaml:"web"`

	// Permanently marks the node's data as development data. `hizod dev` sets this option. `hizod
	// server` accepts development data only if this option is set.
	Development bool `yaml:"development"`
	// Keeps the process out of swap (mlockall). Requires `CAP_IPC_LOCK` or a raised
	// `RLIMIT_MEMLOCK`.
	MemoryLock bool `yaml:"memory_lock"`

	Clock func() time.Time `yaml:"-"` // defaults to time.Now; tests replace it to create data in the past
}

// Peers configures the port on which other nodes connect.
type Peers struct {
	// Required. Listen address, as HOST:PORT.
	Listen string `yaml:"listen"`
	// Address at which other nodes reach this one. Default: `peers.listen`.
	Advertise string `yaml:"advertise"`
	// Fallback addresses for finding members whose address has changed. A DNS name can resolve to
	// several nodes.
	Seeds []string `yaml:"seeds"`
}

// Clients configures the port on which clients connect.
type Clients struct {
	// Required. Listen address, as HOST:PORT.
	Listen string `yaml:"listen"`
	// Address at which clients reach this node. Default: `clients.listen`.
	Advertise string `yaml:"advertise"`
	// Makes a follower forward client connections to the leader without decrypting them. Use it
	// behind a load balancer.
	Splice bool `yaml:"splice"`
	// DNS names and IP addresses for the TLS certificates that HTTP clients verify. Use the same
	// list on all nodes.
	Names []string `yaml:"names"`
	// Rate limit on how often each user or workload can log in successfully or start a job.
	Logins Logins `yaml:"logins"`
}

// Logins limits how often each user or workload can log in successfully or start a job. The limit
// keeps a single credential from filling the audit log. Zero values select the defaults.
type Logins struct {
	// Sustained rate. Default: 100.
	PerSecond uint32 `yaml:"per_second"`
	// Burst size. Default: 20000.
	Burst uint32 `yaml:"burst"`
}

// Rate returns the limit as a token bucket.
func (l Logins) Rate() limit.Rate {
	rate := limit.Rate{Burst: int(l.Burst)}
	if l.PerSecond != 0 {
		rate.Every = max(1, time.Second/time.Duration(l.PerSecond))
	}
	return rate
}

// Gossip configures the gossip (memberlist) port, which uses TCP and UDP.
type Gossip struct {
	// Listen address, normally on the peer port plus one. Default: gossip is disabled.
	Listen string `yaml:"listen"`
	// Networks from which gossip is accepted. Required, unless `listen` is a loopback address.
	CIDRs Networks `yaml:"allowed_cidrs"`
	// Additional gossip addresses. Known members are always contacted on their peer port plus one.
	Seeds []string `yaml:"seeds"`
}

// Seal configures where this node keeps its keys: in a TPM, an HSM, a cloud KMS or a file.
type Seal struct {
	// Required. One of `tpm`, `pkcs11`, `aws-kms`, `gcp-kms` and `software`. Do not use `software`
	// in production.
	Type string `yaml:"type"`
	// Required for a KMS. This node's P-256 key, as a key ARN or the resource name of a key version.
	SigningKey string `yaml:"signing_key"`
	// Required for a KMS. This node's HMAC-SHA-256 key.
	MACKey string `yaml:"mac_key"`
	// The other nodes' KMS keys. `hizod check` fails if this node can use one.
	PeerKeys []string `yaml:"peer_keys"`
	// The KMS, as `https://HOST[:PORT]`. Default: the provider's public endpoint.
	Endpoint string `yaml:"endpoint"`
	// Settings for a TPM 2.0.
	TPM TPM `yaml:"tpm"`
	// Settings for an HSM. Set exactly one of `token_label` and `token_serial`.
	PKCS11 PKCS11 `yaml:"pkcs11"`
	// Settings for a key file.
	Software Software `yaml:"software"`

	RejectionFile string `yaml:"-"` // file that records that the HSM rejected the PIN
	Identity      string `yaml:"-"` // expected fingerprint of the node's identity key; empty accepts any key
	KMSDir        string `yaml:"-"` // directory for the handle files of a KMS seal
}

// IsKMS reports whether the keys are in a cloud KMS.
func (s Seal) IsKMS() bool { return s.Type == string(seal.AWSKMS) || s.Type == string(seal.GCPKMS) }

// KMS returns the configuration for package kms.
func (s Seal) KMS() kms.Config {
	return kms.Config{
		Kind: seal.Kind(s.Type), SigningKey: s.SigningKey, MACKey: s.MACKey, PeerKeys: s.PeerKeys,
		Endpoint: s.Endpoint, Dir: s.KMSDir,
	}
}

// PKCS11 selects a token of a hardware security module (HSM) by serial number or label. Slot
// numbers are not supported, because they can change.
type PKCS11 struct {
	// Required. Path of the vendor's PKCS#11 library.
	Module string `yaml:"module"`
	// Label of the PKCS#11 token.
	TokenLabel string `yaml:"token_label"`
	// Serial number of the PKCS#11 token.
	TokenSerial string `yaml:"token_serial"`
	// Required. File with the PIN, with mode 0600 and outside `data_dir`. Can start with
	// `$CREDENTIALS_DIRECTORY/`.
	PINFile string `yaml:"pin_file"`
	// Prefix of the key labels. Nodes that share a PKCS#11 token need different prefixes. Default:
	// `hizo/`.
	KeyPrefix string `yaml:"key_prefix"`
}

// Software names the key file of a node that has no HSM or TPM.
type Software struct {
	// Path of the key file. Default: `software-seal.key` in `data_dir`.
	File string `yaml:"file"`
}

// Join makes this node join a cluster.
type Join struct {
	// Required. File with the token from `hizo cluster join-token`. The node waits until it exists.
	TokenFile string `yaml:"token_file"`
}

// Raft sets the timing of Raft and of snapshots.
type Raft struct {
	// Either `lan`, or `wan` for longer election timeouts. Default: `lan`.
	Profile string `yaml:"profile"`
	// Transfers leadership to this node once it has been healthy for a minute.
	PreferredLeader bool `yaml:"preferred_leader"`
	// MiB of Raft log between snapshots, at most 4096. Default: 64.
	SnapshotMiB int `yaml:"snapshot_mib"`
	// Maximum MiB of Raft log retained for a lagging member. Default: 2048.
	CatchUpMiB int `yaml:"catch_up_mib"`
}

// Rotation restricts which programs and networks this node may use when it rotates secrets.
// Rotations run on the leader, so all nodes need the same settings.
type Rotation struct {
	// A program that rotations can run. `hizo rotation set` refers to it by NAME.
	Commands map[string]Command `yaml:"commands"`
	// Networks that webhooks can connect to although they are blocked by default. By default, Hizo
	// blocks loopback, link-local and cloud metadata addresses, and the cluster's nodes.
	WebhookAllow Networks `yaml:"webhook_allow"`
}

// Command is a program that rotations may run.
type Command struct {
	// Required. Absolute path of the program.
	Path string `yaml:"path"`
	// Arguments of the program.
	Args []string `yaml:"args"`
	// OS user that runs the program. Required if hizod runs as root.
	User string `yaml:"user"`
	// Time limit of one run. Default: 20s.
	Timeout time.Duration `yaml:"timeout"`
	// Allows the program to run as the same OS user as hizod. It does not allow running as root.
	SameUser bool `yaml:"same_user"`
}

// Disk says how much disk space is reserved for this node.
type Disk struct {
	// Disk reserve: the minimum free space in MiB, capped at 5% of the file system. With less free
	// space, the node gives up leadership or serves only administrators. A placeholder file
	// occupies half of the reserve. 0 disables the reserve. Default: 256, or 32 in development.
	ReserveMiB *int `yaml:"reserve_mib"`
}

// Observe configures the port for health probes and metrics. The port serves plain HTTP without
// authentication, so it should be reachable only from a trusted network.
type Observe struct {
	// Address for `/healthz`, `/readyz` and `/metrics`. It serves plain HTTP without
	// authentication. Default: disabled.
	Listen string `yaml:"listen"`
	// Enables OpenTelemetry tracing.
	Traces *Traces `yaml:"traces"`
}

// Traces configures where traces of API calls are sent.
type Traces struct {
	// Required. HOST:PORT of the collector (OTLP over gRPC).
	Endpoint string `yaml:"endpoint"`
	// Disables TLS, for a collector on this machine.
	Plaintext bool `yaml:"plaintext"`
	// CA of the collector. Default: the system's CAs.
	CAFile string `yaml:"ca_file"`
	// Fraction of calls to trace, from 0 to 1. Default: 0.01.
	Sample *float64 `yaml:"sample"`
}

// Log configures the server's log, which is written to standard error.
type Log struct {
	// One of `debug`, `info`, `warn` and `error`. Default: `info`.
	Level string `yaml:"level"`
	// Either `text` or `json`. Default: `text`.
	Format string `yaml:"format"`
}

// Load reads and validates a configuration file. An unknown key is an error that reports the key's
// line and column.
func Load(path string) (*Config, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("configuration: %w", err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err != nil {
		return nil, fmt.Errorf("configuration %s: %w", path, err)
	}
	if len(data) > maxFileSize {
		return nil, fmt.Errorf("configuration %s: larger than %d bytes", path, maxFileSize)
	}
	cfg, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("configuration %s: %w", path, err)
	}
	return cfg, nil
}

// Parse reads a configuration, rejects unknown keys, sets defaults and checks the values.
func Parse(data []byte) (*Config, error) {
	var cfg Config
	dec := yaml.NewDecoder(bytes.NewReader(data), yaml.Strict(), yaml.CustomUnmarshaler(decodeDuration))
	if err := dec.Decode(&cfg); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, errors.New("the file is empty")
		}
		// do not quote the file's lines in the error, because they may contain a PIN
		return nil, errors.New(yaml.FormatError(err, false, false))
	}
	cfg.setDefaults()
	return &cfg, cfg.check()
}

// setDefaults fills in unset fields with their default values.
func (c *Config) setDefaults() {
	c.Clock = time.Now
	def := func(s *string, v string) {
		if *s == "" {
			*s = v
		}
	}
	def(&c.Peers.Advertise, c.Peers.Listen)
	def(&c.Clients.Advertise, c.Clients.Listen)
	resolveCredential(&c.Seal.PKCS11.PINFile)
	c.Seal.RejectionFile = filepath.Join(c.DataDir, rejectionFile)
	c.Seal.KMSDir = filepath.Join(c.DataDir, "kms")
	resolveCredential(&c.Seal.TPM.OwnerPasswordFile)
	if c.Backup.S3 != nil {
		resolveCredential(&c.Backup.S3.CredentialsFile)
	}
	if addr, _ := netip.ParseAddrPort(c.Gossip.Listen); addr.Addr().IsLoopback() && len(c.Gossip.CIDRs) == 0 {
		c.Gossip.CIDRs = Networks{"127.0.0.0/8", "::1/128"}
	}
	def(&c.Raft.Profile, "lan")
	def(&c.Log.Level, "info")
	def(&c.Log.Format, "text")
	if c.Disk.ReserveMiB == nil {
		reserve := cluster.DefaultReserve >> 20
		if c.Development {
			reserve = 32
		}
		c.Disk.ReserveMiB = &reserve
	}
	if c.Seal.Type == "tpm" && c.DataDir != "" {
		def(&c.Seal.TPM.File, filepath.Join(c.DataDir, "tpm.json"))
	}
	if c.Seal.Type == "software" && c.DataDir != "" {
		def(&c.Seal.Software.File, filepath.Join(c.DataDir, "software-seal.key"))
	}
}

func (l Log) level() (slog.Level, error) {
	var level slog.Level
	err := level.UnmarshalText([]byte(l.Level))
	return level, err
}

// SetLevel stores the configured log level in the variable `to`.
func (l Log) SetLevel(to *slog.LevelVar) {
	level, err := l.level()
	if err != nil {
		level = slog.LevelInfo // Config.check has already rejected an invalid level
	}
	to.Set(level)
}

// NewLogger returns a logger that writes to w. It stores the configured log level in the `level`
// variable. Later changes to that variable change the logger's level.
func (l Log) NewLogger(w io.Writer, level *slog.LevelVar) *slog.Logger {
	l.SetLevel(level)
	opts := &slog.HandlerOptions{Level: level}
	if l.Format == "json" {
		return slog.New(slog.NewJSONHandler(w, opts))
	}
	return slog.New(slog.NewTextHandler(w, opts))
}

// decodeDuration parses durations with the same syntax as the command line.
func decodeDuration(d *time.Duration, node []byte) (err error) {
	var text string
	if err := yaml.Unmarshal(node, &text); err != nil {
		return err
	}
	*d, err = timespan.Parse(text)
	return err
}
