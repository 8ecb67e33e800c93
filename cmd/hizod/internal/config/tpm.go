package config

import (
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"slices"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/seal/tpm"
)

// TPM configures a TPM 2.0. All fields are optional.
type TPM struct {
	// TPM device, or Unix socket of a software TPM. Default: `/dev/tpmrm0`.
	Device string `yaml:"device"`
	// State file that identifies the node's keys. Default: `tpm.json` in `data_dir`.
	File string `yaml:"file"`
	// File with the TPM owner password, if one is set. Can start with `$CREDENTIALS_DIRECTORY/`.
	OwnerPasswordFile string `yaml:"owner_password_file"`
	// Makes the keys usable only in approved boot states (measured boot).
	Boot *Boot `yaml:"boot"`
}

// Boot makes the node's keys usable only in approved boot states. A boot state is a set of TPM PCR
// values. To approve a state, sign it with the private key that matches the public key in
// ApproverFile.
type Boot struct {
	// Required. PCRs that make up the boot state, such as `[4, 7, 8, 9]`.
	PCRs []uint `yaml:"pcrs"`
	// Required. PEM file with the P-256 public key that verifies approvals.
	ApproverFile string `yaml:"approver_file"`
	// Required. File with the output of `hizod tpm approve`.
	ApprovalsFile string `yaml:"approvals_file"`
}

func (c TPM) check(p *problems) {
	if c.Boot == nil {
		return
	}
	if len(c.Boot.PCRs) == 0 || slices.Max(c.Boot.PCRs) > tpm.MaxPCR {
		p.addf("seal.tpm.boot.pcrs: name at least one PCR from 0 to %d, for example [4, 7, 8, 9]", tpm.MaxPCR)
	}
	if c.Boot.ApproverFile == "" {
		p.addf("seal.tpm.boot.approver_file: missing; the public key that approves boot states (docs/operate/tpm.md)")
	}
	if c.Boot.ApprovalsFile == "" {
		p.addf("seal.tpm.boot.approvals_file: missing; the file for the output of `hizod tpm approve`")
	}
}

// Load returns the configuration for package tpm. If measured boot is configured, Load reads the
// public key in Boot.ApproverFile.
func (c TPM) Load() (tpm.Config, error) {
	cfg := tpm.Config{Device: c.Device, File: c.File, OwnerPasswordFile: c.OwnerPasswordFile}
	if c.Boot == nil {
		return cfg, nil
	}
	text, err := os.ReadFile(c.Boot.ApproverFile)
	if err != nil {
		return cfg, fmt.Errorf("seal.tpm.boot.approver_file: %w", err)
	}
	key, ok := KeyFromPEM(text, x509.ParsePKIXPublicKey).(*ecdsa.PublicKey)
	if !ok {
		return cfg, fmt.Errorf("seal.tpm.boot.approver_file: %s is not a public P-256 key in PEM; docs/operate/tpm.md shows how to generate one", c.Boot.ApproverFile)
	}
	cfg.Boot = &tpm.Boot{Approver: key, PCRs: c.Boot.PCRs, Approvals: c.Boot.ApprovalsFile}
	return cfg, nil
}

// KeyFromPEM returns the key in the first PEM block of text, or nil if there is no valid key.
func KeyFromPEM(text []byte, parse func(der []byte) (any, error)) any {
	if block, _ := pem.Decode(text); block != nil {
		if key, err := parse(block.Bytes); err == nil {
			return key
		}
	}
	return nil
}

// CheckTPMPrepared returns an error if the node's TPM keys have not been generated yet. Development
// nodes are exempt, because they generate the keys at startup. Other nodes must not do that,
// because generating keys in a restart loop could wear out the TPM's flash memory.
func (c *Config) CheckTPMPrepared() error {
	if c.Seal.Type != "tpm" || c.Development {
		return nil
	}
	if _, err := os.Stat(c.Seal.TPM.File); err != nil {
		return fmt.Errorf("this node has no state file for its TPM (%w); if it had one, put it back; "+
			"for a new node, stop the service and run `hizod tpm` (under systemd: `hizod-offline tpm`)", err)
	}
	return nil
}

// CheckTPMOfMember returns an error if this node is a cluster member but its TPM state file is
// missing. Without the check, a command would generate new keys that cannot decrypt the node's
// existing data.
func (c *Config) CheckTPMOfMember() error {
	if c.Seal.Type != "tpm" || !cluster.BoundToSeal(c.DataDir) {
		return nil
	}
	if _, err := os.Stat(c.Seal.TPM.File); err != nil {
		return fmt.Errorf("this node has no state file for its TPM (%w), and new keys would not open %s, which belongs to a member; "+
			`put the file or the earlier seal.type back, or see "Starting over" in docs/operate/tpm.md`, err, c.DataDir)
	}
	return nil
}
