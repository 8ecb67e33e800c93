package main

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal/softhsm"
)

type softhsmCmd struct {
	Dir    string `required:"" type:"path" help:"Directory for the SoftHSM2 token. It is created if it does not exist."`
	Config string `required:"" type:"path" help:"Configuration file (YAML) that names the token and its PIN file. A missing PIN file is created with a random PIN."`
}

// Run creates a SoftHSM2 token unless it already exists.
func (c *softhsmCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	p := cfg.Seal.PKCS11
	switch {
	case cfg.Seal.Type != "pkcs11" || p.TokenLabel == "":
		return errors.New("the configuration names no token: set seal.pkcs11.token_label")
	case filepath.Base(p.Module) != "libsofthsm2.so":
		return fmt.Errorf("seal.pkcs11.module: %s is not SoftHSM2: create the token with the tools of that module's vendor",
			p.Module)
	}
	lock, err := lockDir(c.Dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	token, err := softhsm.ProvisionWithPINFile(c.Dir, p.TokenLabel, p.PINFile)
	if err != nil {
		return err
	}
	result := fields{
		"label": token.Label, "serial": token.Serial, "softhsm2_conf": token.Conf, "pin_file": token.PINFile,
	}
	return out.print(result,
		"token %s with serial %s\nits PIN is in %s; keep a copy, because its keys are lost without it\n"+
			"hizod finds the token only with this variable: export %s\n",
		token.Label, token.Serial, token.PINFile, token.Env())
}
