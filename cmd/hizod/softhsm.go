package main

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/softhsm"
	"github.com/hizo/hizo/crypto/secret"
)

type softhsmCmd struct {
	Dir    string `required:"" type:"path" help:"Directory for the SoftHSM2 token. It is created if it does not exist."`
	Config string `xor:"which" required:"" type:"path" help:"Configuration file (YAML) that names the token and its PIN file."`
	Label  string `xor:"which" required:"" help:"Label of the token. A random PIN is written to DIR/LABEL.pin."`
}

// Run creates a SoftHSM2 token unless it already exists. It does not use softhsm2-util, because
// that tool either prompts for the PIN or exposes the PIN in the process list.
func (c *softhsmCmd) Run(out output) error {
	token, err := c.provision()
	if err != nil {
		return err
	}
	text := fmt.Sprintf("token %s with serial %s; hizod finds it by %s\n", token.Label, token.Serial, token.Env())
	if token.PINFile != "" {
		text += fmt.Sprintf("its PIN is in %s\n", token.PINFile)
	}
	return out.print(fields{
		"label": token.Label, "serial": token.Serial, "softhsm2_conf": token.Conf, "pin_file": token.PINFile,
	}, "%s", text)
}

func (c *softhsmCmd) provision() (softhsm.Token, error) {
	if c.Config == "" {
		return softhsm.Provision(c.Dir, c.Label)
	}
	cfg, err := config.Load(c.Config)
	if err != nil {
		return softhsm.Token{}, err
	}
	p := cfg.Seal.PKCS11
	switch {
	case cfg.Seal.Type != "pkcs11" || p.TokenLabel == "":
		return softhsm.Token{}, errors.New("the configuration names no token: set seal.pkcs11.token_label")
	case filepath.Base(p.Module) != "libsofthsm2.so":
		return softhsm.Token{},
			fmt.Errorf("seal.pkcs11.module: %s is not SoftHSM2: create the token with the tools of that module's vendor", p.Module)
	}
	file, err := seal.ReadSecretFile(p.PINFile)
	if err != nil {
		return softhsm.Token{}, fmt.Errorf("seal.pkcs11.pin_file: %w", err)
	}
	defer file.Wipe()
	return softhsm.ProvisionPIN(c.Dir, p.TokenLabel, secret.Copy(bytes.TrimRight(file.Reveal(), "\r\n")))
}
