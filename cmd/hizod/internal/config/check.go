package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/crypto/seal"
)

// problems collects the errors in a configuration, so that all are reported at once.
type problems []error

func (p *problems) addf(format string, args ...any) { p.add(fmt.Errorf(format, args...)) }

// add adds an error, which may be nil.
func (p *problems) add(err error) { *p = append(*p, err) }

// address checks that a setting has the form HOST:PORT, and returns the host.
func (p *problems) address(key, addr string) (host string, ok bool) {
	host, _, err := net.SplitHostPort(addr)
	switch {
	case addr == "":
		p.addf("%s: missing; write HOST:PORT", key)
	case err != nil:
		p.addf("%s: %q is not HOST:PORT", key, addr)
	}
	return host, err == nil
}

func (p *problems) optionalAddress(key, addr string) {
	if addr != "" {
		p.address(key, addr)
	}
}

// port checks the `listen` and `advertise` settings of a section.
func (p *problems) port(section, listen, advertise string) {
	p.address(section+".listen", listen)
	if host, ok := p.address(section+".advertise", advertise); ok && (host == "" || net.ParseIP(host).IsUnspecified()) {
		p.addf("%s.advertise: %q can't be reached from other machines; set the address that they use",
			section, advertise)
	}
}

// size checks a size in MiB. The `zero` argument says what 0 means.
func (p *problems) size(key string, mib, most int, zero string) {
	if mib < 0 || mib > most {
		p.addf("%s: %d is not a size from 1 to %d, or 0 for %s", key, mib, most, zero)
	}
}

func (p *problems) networks(key string, list Networks) {
	for _, text := range list {
		if _, err := netip.ParsePrefix(text); err != nil {
			p.addf("%s: %q is not a network such as 10.1.0.0/16", key, text)
		}
	}
}

// Networks is a list of networks in CIDR notation.
type Networks []string

// Prefixes parses the networks. It omits invalid ones, which Parse has already rejected.
func (n Networks) Prefixes() (list []netip.Prefix) {
	for _, text := range n {
		if prefix, err := netip.ParsePrefix(text); err == nil {
			list = append(list, prefix.Masked())
		}
	}
	return list
}

// check validates the settings, without looking at the files that they name.
func (c *Config) check() error {
	p := new(problems)
	if c.Node == "" {
		p.addf("node: missing; give this node a name that never changes, for example n1")
	}
	if c.DataDir == "" {
		p.addf("data_dir: missing")
	}
	c.checkPorts(p)
	c.checkSeal(p)
	p.size("disk.reserve_mib", *c.Disk.ReserveMiB, 1<<20, "none")
	p.size("raft.catch_up_mib", c.Raft.CatchUpMiB, 1<<20, "the default")
	p.size("raft.snapshot_mib", c.Raft.SnapshotMiB, 4096, "the default")
	p.networks("rotation.webhook_allow", c.Rotation.WebhookAllow)
	if c.Join != nil && c.Join.TokenFile == "" {
		p.addf("join.token_file: missing")
	}
	if c.Raft.Profile != "lan" && c.Raft.Profile != "wan" {
		p.addf("raft.profile: %q is unknown; lan or wan", c.Raft.Profile)
	}
	if _, err := c.Log.level(); err != nil {
		p.addf("log.level: %w", err)
	}
	if c.Log.Format != "text" && c.Log.Format != "json" {
		p.addf("log.format: %q is unknown; text or json", c.Log.Format)
	}
	if t := c.Observe.Traces; t != nil {
		p.address("observe.traces.endpoint", t.Endpoint)
		if t.Plaintext && t.CAFile != "" {
			p.addf("observe.traces: plaintext and ca_file contradict each other")
		}
		if t.Sample != nil && !(*t.Sample >= 0 && *t.Sample <= 1) {
			p.addf("observe.traces.sample: %v is not between 0 and 1", *t.Sample)
		}
	}
	c.Audit.check(c.DataDir, p)
	c.Backup.check(p)
	return errors.Join(*p...)
}

func (c *Config) checkPorts(p *problems) {
	p.port("peers", c.Peers.Listen, c.Peers.Advertise)
	p.port("clients", c.Clients.Listen, c.Clients.Advertise)
	p.optionalAddress("gossip.listen", c.Gossip.Listen)
	p.optionalAddress("observe.listen", c.Observe.Listen)
	p.networks("gossip.allowed_cidrs", c.Gossip.CIDRs)
	if c.Gossip.Listen != "" && len(c.Gossip.CIDRs) == 0 {
		p.addf("gossip.allowed_cidrs: missing; name the networks of the nodes, for example 10.1.0.0/16")
	}
	for _, name := range c.Clients.Names {
		if !cluster.IsClientName(name) {
			p.addf("clients.names: %q is neither a DNS name nor an IP address; write it without a port", name)
		}
	}
	for _, seed := range c.Peers.Seeds {
		if host, _, err := net.SplitHostPort(seed); err != nil || host == "" {
			p.addf("peers.seeds: %q is not HOST:PORT", seed)
		}
	}
	if c.VaultAPI != nil {
		c.VaultAPI.check(p)
	}
	if c.Web != nil {
		c.Web.check(c.Development, p)
	}
}

func (c *Config) checkSeal(p *problems) {
	s := c.Seal
	switch s.Type {
	case "pkcs11":
		hsm := s.PKCS11
		if hsm.Module == "" {
			p.addf("seal.pkcs11.module: missing; the path of the vendor's PKCS#11 library")
		}
		if (hsm.TokenLabel == "") == (hsm.TokenSerial == "") {
			p.addf("seal.pkcs11: set exactly one of token_label and token_serial")
		}
		if hsm.PINFile == "" {
			p.addf("seal.pkcs11.pin_file: missing; a file of mode 0600 that is not on the data disk")
		} else if IsWithin(c.DataDir, hsm.PINFile) && !c.Development {
			p.addf("seal.pkcs11.pin_file: is in data_dir, so a stolen disk would include the PIN: keep it elsewhere")
		}
	case "tpm":
		s.TPM.check(p)
	case "aws-kms", "gcp-kms":
		p.add(s.KMS().Check())
	case "software":
	case "":
		p.addf("seal.type: missing; tpm, pkcs11, aws-kms, gcp-kms, or software for trying things out")
	default:
		p.addf("seal.type: %q is unknown; tpm, pkcs11, aws-kms, gcp-kms or software", s.Type)
	}
	if !s.IsKMS() && (s.SigningKey+s.MACKey+s.Endpoint != "" || len(s.PeerKeys) > 0) {
		p.addf("seal: signing_key, mac_key, peer_keys and endpoint need the type aws-kms or gcp-kms")
	}
}

// CheckFiles returns an error for each file or directory that the node needs and that is missing,
// and for each file with a secret that other users can read. It reads no secret, so it does not
// drain a pipe. It returns the keys that it skipped, because they name a systemd credential and
// this process does not run under systemd.
func (c *Config) CheckFiles() (skipped []string, _ error) {
	p := new(problems)
	file := func(key, path string, secret bool) {
		if strings.HasPrefix(path, "$"+credentialsVariable+"/") {
			skipped = append(skipped, key)
		} else if path != "" {
			info, err := os.Stat(path)
			if err == nil && secret {
				err = seal.CheckSecretMode(path, info.Mode())
			}
			if err != nil {
				p.addf("%s: %w", key, err)
			}
		}
	}
	switch s := c.Seal; s.Type {
	case "pkcs11":
		if strings.Contains(s.PKCS11.Module, "/") { // otherwise the dynamic linker searches for it
			file("seal.pkcs11.module", s.PKCS11.Module, false)
		}
		file("seal.pkcs11.pin_file", s.PKCS11.PINFile, true)
	case "tpm":
		// The owner password can be deleted after setup.
		if _, err := os.Stat(s.TPM.OwnerPasswordFile); err == nil {
			file("seal.tpm.owner_password_file", s.TPM.OwnerPasswordFile, true)
		}
		_, err := s.TPM.Load()
		p.add(err)
	}
	if c.Backup.Directory != "" {
		_, err := backup.OpenDir(c.Backup.Directory)
		p.add(err)
	}
	if s3 := c.Backup.S3; s3 != nil {
		file("backup.s3.credentials_file", s3.CredentialsFile, true)
		file("backup.s3.ca_file", s3.CAFile, false)
	}
	if t := c.Observe.Traces; t != nil {
		file("observe.traces.ca_file", t.CAFile, false)
	}
	for _, dir := range c.Audit.SinkDirectories {
		file("audit.sink_directories", dir, false)
	}
	return skipped, errors.Join(*p...)
}

// IsWithin reports whether path lies below dir. Relative paths start at the working directory. A
// path below an unexpanded $CREDENTIALS_DIRECTORY is not below any directory.
func IsWithin(dir, path string) bool {
	if strings.HasPrefix(path, "$"+credentialsVariable) {
		return false
	}
	dir, _ = filepath.Abs(dir)
	path, _ = filepath.Abs(path)
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != ".." && !strings.HasPrefix(rel, ".."+string(filepath.Separator))
}
