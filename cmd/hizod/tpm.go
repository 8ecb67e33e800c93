package main

import (
	"crypto/ecdsa"
	"crypto/x509"
	"errors"
	"fmt"
	"os"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/tpm"
)

type tpmCmd struct {
	Config string `type:"path" default:"/etc/hizo/hizod.yaml" help:"Configuration file (YAML) with \"seal: {type: tpm}\" (default: ${default})."`

	Prepare   tpmPrepareCmd   `cmd:"" default:"1" help:"Generate this node's keys in the machine's TPM, unless they exist. \"hizod tpm\" does the same."`
	BootState tpmBootStateCmd `cmd:"" help:"Print this machine's boot state, for \"hizod tpm approve\"."`
	Approve   tpmApproveCmd   `cmd:"" help:"Sign a boot state so that nodes can start in it. Does not require a TPM or a configuration file."`
	Remove    tpmRemoveCmd    `cmd:"" help:"Permanently delete this node's keys from the TPM. Without --confirm, it changes nothing."`
}

func (c *tpmCmd) load() (node string, _ tpm.Config, _ error) {

	cfg, err := config.Load(c.Config)
	if err != nil {
		return "", tpm.Config{}, err
	}
	if cfg.Seal.Type != "tpm" {
		return "", tpm.Config{}, fmt.Errorf(
			"%s has seal.type %s: set it to tpm, on a node that has not joined a cluster yet", c.Config, cfg.Seal.Type)
	}
	if err := cfg.CheckTPMOfMember(); err != nil {
		return "", tpm.Config{}, err
	}
	t, err := cfg.Seal.TPM.Load()
	return cfg.Node, t, err
}

type tpmPrepareCmd struct{}

// Run generates the node's keys in the TPM unless they already exist, and prints where they are
// stored.
func (*tpmPrepareCmd) Run(parent *tpmCmd, out output) error {
	node, cfg, err := parent.load()
	if err != nil {
		return err
	}
	s, err := tpm.Open(cfg)
	if err != nil {
		return err
	}
	defer s.Close()
	fp, err := fingerprint(s)
	if err != nil {
		return err
	}
	d, binding := s.Describe(), "not bound"
	if cfg.Boot != nil {
		binding = fmt.Sprintf("bound to approved values of the PCRs %v", cfg.Boot.PCRs)
	}
	result := fields{
		"node": node, "tpm": d.Name, "product": d.Product, "firmware": d.Version, "fingerprint": fp,
		"state_file": cfg.File, "bound_to_boot_state": cfg.Boot != nil,
	}
	return out.print(result,
		"The keys of node %s are in %s (%s, firmware %s).\nidentity    %s\nstate file  %s\nboot state  %s\n",
		node, d.Name, d.Product, d.Version, fp, cfg.File, binding)
}

type tpmBootStateCmd struct{}

// Run prints the values of the configured PCRs.
func (*tpmBootStateCmd) Run(parent *tpmCmd, out output) error {
	_, cfg, err := parent.load()
	if err != nil {
		return err
	}
	if cfg.Boot == nil {
		return errors.New("this node is not bound to its boot state: seal.tpm.boot is not set (docs/operate/tpm.md)")
	}
	state, err := tpm.ReadBootState(cfg)
	if err != nil {
		return err
	}
	for _, pcr := range cfg.Boot.PCRs {
		if state[pcr] == [32]byte{} {
			fmt.Fprintf(os.Stderr,
				"hizod: warning: nothing was measured into PCR %d, so it says nothing about what has booted\n", pcr)
		}
	}
	return out.print(fields{"boot_state": state.String()}, "%s\n", state)
}

type tpmApproveCmd struct {
	Key   string `required:"" type:"path" help:"Approver's P-256 private key (PKCS#8 in PEM). Must be a pipe or a file with mode 0600."`
	State string `arg:"" help:"The boot state, such as 7=HEX,9=HEX."`
}

const tpmApproveExample = "hizod tpm approve --key approver.key $STATE"

// Help implements kong.HelpProvider.
func (*tpmApproveCmd) Help() string { return "Example:\n\n  " + tpmApproveExample }

// Run prints the line to add to the file of approved boot states.
func (c *tpmApproveCmd) Run(out output) error {
	state, err := tpm.ParseBootState(c.State)
	if err != nil {
		return err
	}
	text, err := seal.ReadSecretFile(c.Key)
	if err != nil {
		return fmt.Errorf("--key: %w", err)
	}
	defer text.Wipe()
	key, ok := config.KeyFromPEM(text.Reveal(), x509.ParsePKCS8PrivateKey).(*ecdsa.PrivateKey)
	if !ok {
		return fmt.Errorf(
			"--key: %s is not an unencrypted private P-256 key in PEM; docs/operate/tpm.md shows how to generate one", c.Key)
	}
	line, err := tpm.Approve(key, state)
	if err != nil {
		return err
	}
	return out.print(fields{"approval": line}, "%s\n", line)
}

type tpmRemoveCmd struct {
	Confirm string `placeholder:"NODE" help:"Confirm the deletion by giving this node's name."`
}

// Run deletes the node's keys from the TPM, and deletes the TPM state file.
func (c *tpmRemoveCmd) Run(parent *tpmCmd, out output) error {
	node, cfg, err := parent.load()
	if err != nil {
		return err
	}
	if _, err := os.Stat(cfg.File); err != nil {
		return fmt.Errorf("nothing was changed, because only the state file says which keys are this node's: %w", err)
	}
	if c.Confirm != node {
		return fmt.Errorf("nothing was changed. This would destroy the node's identity and its share of the root key: "+
			"first run `hizo cluster remove %s`, then add --confirm %[1]s", node)
	}
	if err := tpm.Remove(cfg); err != nil {
		return err
	}
	return out.print(fields{"node": node, "removed": true},
		"This TPM has no keys of node %s any more. Delete the node's data directory before it joins again.\n", node)
}
