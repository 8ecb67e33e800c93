// Package config reads and validates the YAML configuration file of a node. docs/running.md
// describes every key.
package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

// maxFileSize is the maximum size of a configuration file, in bytes. Typical files are under 4 KiB.
const maxFileSize = 1 << 20

// refusalFile is created in data_dir after the HSM rejects the PIN.
const refusalFile = "pin-refused"

// Config is the configuration file of a node. It holds no secrets: PIN and join token are in files
// that it names.
type Config struct {
	Node     string   `yaml:"node"`     // this node's name, unique in the cluster; it never changes
	DataDir  string   `yaml:"data_dir"` // log, state, snapshots, share files; mode 0700
	Peers    Peers    `yaml:"peers"`    // Raft and other RPCs between nodes
	Clients  Clients  `yaml:"clients"`  // gRPC for clients
	Gossip   Gossip   `yaml:"gossip"`   // optional; used only for address discovery
	Seal     Seal     `yaml:"seal"`
	Join     *Join    `yaml:"join"` // absent: this node waits to be initialized
	Raft     Raft     `yaml:"raft"`
	Log      Log      `yaml:"log"`
	Rotation Rotation `yaml:"rotation"`
	Disk     Disk     `yaml:"disk"`
	Backup   Backup   `yaml:"backup"`
	Audit    Audit    `yaml:"audit"`
	Observe  Observe  `yaml:"observe"` // optional: probes and metrics

	VaultAPI *VaultAPI `yaml:"vault_api"` // absent: off
	Web      *Web      `yaml:"web"`       // absent: off

	// Development marks the node's state as a development cluster permanently. Without this flag,
	// `hizod server` refuses to start with such a state. `hizod dev` sets it.
	Development bool `yaml:"development"`
	// MemoryLock keeps the process out of swap (mlockall); needs CAP_IPC_LOCK or a raised
	// RLIMIT_MEMLOCK.
	MemoryLock bool `yaml:"memory_lock"`

	Clock func() time.Time `yaml:"-"` // time.Now, except in tests with old data
}

// Peers configures the port on which other nodes connect.
type Peers struct {
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise"` // address at which other nodes reach this one; default: Listen
	// Seeds are fallback addresses for finding members that are not at their last known address,
	// for example after all nodes restart with new addresses. A DNS name may resolve to several
	// nodes.
	Seeds []string `yaml:"seeds"`
}

// Clients configures the port on which clients connect.
type Clients struct {
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise"`
	// Splice makes a follower forward client connections to the leader, without decrypting them. It
	// is for clients that can reach only one node.
	Splice bool `yaml:"splice"`
	// Names are the DNS names and IP addresses that HTTP clients use for any node. The leader puts
	// its list into the certificates of all nodes, so it must be the same on all of them.
	Names []string `yaml:"names"`
}

// Gossip configures the gossip (memberlist) port, which uses TCP and UDP.
type Gossip struct {
	Listen string   `yaml:"listen"` // empty: no gossip
	CIDRs  []string `yaml:"allowed_cidrs"`
	// Seeds are additional gossip addresses to contact. Known members are contacted at their peer
	// port plus one.
	Seeds []string `yaml:"seeds"`
}

// Seal says where this node keeps its keys.
type Seal struct {
	Type     string   `yaml:"type"` // tpm, pkcs11 or software
	TPM      TPM      `yaml:"tpm"`
	PKCS11   PKCS11   `yaml:"pkcs11"`
	Software Software `yaml:"software"`

	RefusalFile string `yaml:"-"` // records that the HSM rejected the PIN
	Identity    string `yaml:"-"` // fingerprint that the identity key must have; "": any
}

// PKCS11 names a token of a hardware security module by serial number or label. Slot numbers can
// change.
type PKCS11 struct {
	Module      string `yaml:"module"`
	TokenLabel  string `yaml:"token_label"`
	TokenSerial string `yaml:"token_serial"`
	PINFile     string `yaml:"pin_file"` // may begin with $CREDENTIALS_DIRECTORY/
	KeyPrefix   string `yaml:"key_prefix"`
}

// Software names the key file of a node that has no HSM or TPM.
type Software struct {
	File string `yaml:"file"`
}

// Join makes this node join a cluster.
type Join struct {
	// TokenFile holds the token that `hizo cluster join-token` made. The node waits until the file
	// exists.
	TokenFile string `yaml:"token_file"`
}

// Raft sets the timing of Raft and of snapshots.
type Raft struct {
	Profile string `yaml:"profile"` // lan (default) or wan
	// PreferredLeader moves leadership back to this node once it has been healthy for a minute.
	PreferredLeader bool `yaml:"preferred_leader"`
	// SnapshotMiB is the amount of Raft log, in MiB, that is written between two snapshots. The
	// default is 64.
	SnapshotMiB int `yaml:"snapshot_mib"`
	// CatchUpMiB is the maximum amount of Raft log, in MiB, that is retained for a lagging member.
	// The default is 2048.
	CatchUpMiB int `yaml:"catch_up_mib"`
}

// Rotation restricts what rotations can do on this node. Rotations run on the leader, so all nodes
// need the same settings.
type Rotation struct {
	// Commands are the programs that rotations may run, keyed by the names that `hizo rotation set`
	// uses.
	Commands map[string]Command `yaml:"commands"`
	// WebhookAllow lists networks that are blocked by default but allowed for webhooks. The default
	// blocks loopback, link-local, metadata services and the cluster itself.
	WebhookAllow []string `yaml:"webhook_allow"`
}

// Command is a program that rotations may run.
type Command struct {
	Path    string        `yaml:"path"` // absolute
	Args    []string      `yaml:"args"`
	User    string        `yaml:"user"`    // user that runs it; required if hizod runs as root
	Timeout time.Duration `yaml:"timeout"` // default 20s
	// SameUser allows the command to run as hizod's own user, unless that user is root.
	SameUser bool `yaml:"same_user"`
}

// Disk says how much disk space is reserved for this node.
type Disk struct {
	// ReserveMiB is the free space, in MiB, below which the node gives up leadership and rejects
	// writes. It is capped at 5% of the file system. A ballast file occupies half of it, and is
	// deleted when space runs out. 0 disables the reserve. The default is 256, or 32 in
	// development.
	ReserveMiB *int `yaml:"reserve_mib"`
}

// Observe configures the port for health probes and metrics. The port serves plain HTTP without
// authentication, so it should be reachable only from a trusted network.
type Observe struct {
	Listen string  `yaml:"listen"` // empty: no listener
	Traces *Traces `yaml:"traces"` // absent: none
}

// Traces configures where traces of API calls are sent.
type Traces struct {
	Endpoint  string   `yaml:"endpoint"`  // HOST:PORT of an OpenTelemetry collector (OTLP over gRPC)
	Plaintext bool     `yaml:"plaintext"` // without TLS, for a collector on this machine
	CAFile    string   `yaml:"ca_file"`   // default: the system's
	Sample    *float64 `yaml:"sample"`    // fraction of calls that are traced, from 0 to 1; default 0.01
}

// Log is the format of the server's log on standard error.
type Log struct {
	Level  string `yaml:"level"`  // debug, info (default), warn, error
	Format string `yaml:"format"` // text (default) or json
}

// Load reads and checks a file. It rejects unknown keys and names their line and column.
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

// Parse reads a configuration, refuses unknown keys, sets defaults and checks the values.
func Parse(data []byte) (*Config, error) {
	var cfg Config
	dec := yaml.NewDecoder(bytes.NewReader(data), yaml.Strict(), yaml.CustomUnmarshaler(decodeDuration))
	if err := dec.Decode(&cfg); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, errors.New("the file is empty")
		}
		return nil, errors.New(yaml.FormatError(err, false, false)) // omit the source lines, which may contain a PIN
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
	c.Seal.RefusalFile = filepath.Join(c.DataDir, refusalFile)
	resolveCredential(&c.Seal.TPM.OwnerPasswordFile)
	if c.Backup.S3 != nil {
		resolveCredential(&c.Backup.S3.CredentialsFile)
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

// check validates the configuration and returns all errors at once.
func (c *Config) check() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Node == "" {
		bad("node: missing; give this node a name that never changes, for example n1")
	}
	if c.DataDir == "" {
		bad("data_dir: missing")
	}
	for _, l := range []struct{ key, addr string }{
		{"peers.listen", c.Peers.Listen}, {"peers.advertise", c.Peers.Advertise},
		{"clients.listen", c.Clients.Listen}, {"clients.advertise", c.Clients.Advertise},
	} {
		if l.addr == "" {
			bad("%s: missing; write HOST:PORT", l.key)
		} else if host, _, err := net.SplitHostPort(l.addr); err != nil {
			bad("%s: %q is not HOST:PORT", l.key, l.addr)
		} else if ip := net.ParseIP(host); strings.HasSuffix(l.key, ".advertise") &&
			(host == "" || ip != nil && ip.IsUnspecified()) {
			bad("%s: %q can't be reached from other machines; set the address that they use", l.key, l.addr)
		}
	}
	for _, name := range c.Clients.Names {
		if !cluster.IsClientName(name) {
			bad("clients.names: %q is neither a DNS name nor an IP address; write it without a port", name)
		}
	}
	if c.VaultAPI != nil {
		c.VaultAPI.check(bad)
	}
	if c.Web != nil {
		c.Web.check(c.Development, bad)
	}
	for _, seed := range c.Peers.Seeds {
		if host, _, err := net.SplitHostPort(seed); err != nil || host == "" {
			bad("peers.seeds: %q is not HOST:PORT", seed)
		}
	}
	if c.Gossip.Listen != "" {
		if _, _, err := net.SplitHostPort(c.Gossip.Listen); err != nil {
			bad("gossip.listen: %q is not HOST:PORT", c.Gossip.Listen)
		}
	}
	if *c.Disk.ReserveMiB < 0 || *c.Disk.ReserveMiB > 1<<20 {
		bad("disk.reserve_mib: %d is not a size from 1 to 1048576, or 0 for none", *c.Disk.ReserveMiB)
	}
	if c.Observe.Listen != "" {
		if _, _, err := net.SplitHostPort(c.Observe.Listen); err != nil {
			bad("observe.listen: %q is not HOST:PORT", c.Observe.Listen)
		}
	}
	if t := c.Observe.Traces; t != nil {
		if _, _, err := net.SplitHostPort(t.Endpoint); err != nil {
			bad("observe.traces.endpoint: %q is not HOST:PORT", t.Endpoint)
		}
		if t.Plaintext && t.CAFile != "" {
			bad("observe.traces: plaintext and ca_file contradict each other")
		}
		if t.Sample != nil && !(*t.Sample >= 0 && *t.Sample <= 1) {
			bad("observe.traces.sample: %v is not between 0 and 1", *t.Sample)
		}
	}
	for _, cidr := range c.Gossip.CIDRs {
		if _, _, err := net.ParseCIDR(cidr); err != nil {
			bad("gossip.allowed_cidrs: %q is not a network such as 10.1.0.0/16", cidr)
		}
	}
	switch c.Seal.Type {
	case "pkcs11":
		p := c.Seal.PKCS11
		if p.Module == "" {
			bad("seal.pkcs11.module: missing; the path of the vendor's PKCS#11 library")
		}
		if (p.TokenLabel == "") == (p.TokenSerial == "") {
			bad("seal.pkcs11: set exactly one of token_label and token_serial")
		}
		if p.PINFile == "" {
			bad("seal.pkcs11.pin_file: missing; a file of mode 0600 that is not on the data disk")
		} else if IsWithin(c.DataDir, p.PINFile) && !c.Development {
			bad("seal.pkcs11.pin_file: is in data_dir, so a stolen disk would include the PIN: keep it elsewhere")
		}
	case "tpm":
		c.Seal.TPM.check(bad)
	case "software":
	case "":
		bad("seal.type: missing; tpm, pkcs11, or software for trying things out")
	default:
		bad("seal.type: %q is unknown; tpm, pkcs11 or software", c.Seal.Type)
	}
	if c.Join != nil && c.Join.TokenFile == "" {
		bad("join.token_file: missing")
	}
	if c.Raft.Profile != "lan" && c.Raft.Profile != "wan" {
		bad("raft.profile: %q is unknown; lan or wan", c.Raft.Profile)
	}
	if c.Raft.CatchUpMiB < 0 || c.Raft.CatchUpMiB > 1<<20 {
		bad("raft.catch_up_mib: %d is not a size from 1 to 1048576, or 0 for the default", c.Raft.CatchUpMiB)
	}
	if c.Raft.SnapshotMiB < 0 || c.Raft.SnapshotMiB > 4096 {
		bad("raft.snapshot_mib: %d is not a size from 1 to 4096, or 0 for the default", c.Raft.SnapshotMiB)
	}
	if _, err := c.Log.level(); err != nil {
		bad("log.level: %w", err)
	}
	if c.Log.Format != "text" && c.Log.Format != "json" {
		bad("log.format: %q is unknown; text or json", c.Log.Format)
	}
	if err := c.Audit.check(c.DataDir); err != nil {
		errs = append(errs, err)
	}
	if err := c.Backup.check(); err != nil {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// IsWithin reports whether path lies below dir.
func IsWithin(dir, path string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != ".." && !strings.HasPrefix(rel, ".."+string(filepath.Separator))
}

func (l Log) level() (slog.Level, error) {
	var level slog.Level
	err := level.UnmarshalText([]byte(l.Level))
	return level, err
}

// NewLogger returns a logger that writes to w.
func (l Log) NewLogger(w io.Writer) *slog.Logger {
	level, err := l.level()
	if err != nil {
		level = slog.LevelInfo // Config.check has already rejected an invalid level
	}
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
