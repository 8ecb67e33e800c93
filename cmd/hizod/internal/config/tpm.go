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
	Device            string `yaml:"device"`              // default /dev/tpmrm0; or the Unix socket of a software TPM
	File              string `yaml:"file"`                // default DATA_DIR/tpm.json
	OwnerPasswordFile string `yaml:"owner_password_file"` // may begin with $CREDENTIALS_DIRECTORY/
	Boot              *Boot  `yaml:"boot"`
}

// Boot binds the node's keys to boot states that an approver has signed.
type Boot struct {
	PCRs          []uint `yaml:"pcrs"`
	ApproverFile  string `yaml:"approver_file"`  // a public P-256 key in PEM
	ApprovalsFile string `yaml:"approvals_file"` // lines from `hizod tpm approve`
}

func (c TPM) check(bad func(format string, args ...any)) {
	if c.Boot == nil {
		return
	}
	if len(c.Boot.PCRs) == 0 || slices.Max(c.Boot.PCRs) > tpm.MaxPCR {
		bad("seal.tpm.boot.pcrs: name at least one PCR from 0 to %d, for example [4, 7, 8, 9]", tpm.MaxPCR)
	}
	if c.Boot.ApproverFile == "" {
		bad("seal.tpm.boot.approver_file: missing; the public key that approves boot states (docs/tpm.md)")
	}
	if c.Boot.ApprovalsFile == "" {
		bad("seal.tpm.boot.approvals_file: missing; the file for the output of `hizod tpm approve`")
	}
}

// Load returns the configuration for package tpm. It reads the approver's key.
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
		return cfg, fmt.Errorf("seal.tpm.boot.approver_file: %s is not a public P-256 key in PEM; docs/tpm.md shows how to generate one", c.Boot.ApproverFile)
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

// CheckTPMPrepared prevents the server from generating keys in a hardware TPM, because a setup that
// fails on every restart would wear out the TPM's flash memory.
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

// CheckTPMOfMember prevents any command from generating new keys for a member whose state file is
// missing.
func (c *Config) CheckTPMOfMember() error {
	if c.Seal.Type != "tpm" || !cluster.BoundToSeal(c.DataDir) {
		return nil
	}
	if _, err := os.Stat(c.Seal.TPM.File); err != nil {
		return fmt.Errorf("this node has no state file for its TPM (%w), and new keys would not open %s, which belongs to a member; "+
			`put the file or the earlier seal.type back, or see "Starting over" in docs/tpm.md`, err, c.DataDir)
	}
	return nil
}
