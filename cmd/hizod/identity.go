package main

import (
	"fmt"
	"os"
)

type identityCmd struct {
	Config string `required:"" type:"path" help:"Configuration file (YAML)."`
}

// Run prints the fingerprint of the node's identity key. The first run makes the key.
func (c *identityCmd) Run() error {
	cfg, err := LoadConfig(c.Config)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	s, err := openNodeSeal(cfg, cfg.Log.logger(os.Stderr))
	if err != nil {
		return err
	}
	defer s.Close()
	fp, err := fingerprint(s)
	if err != nil {
		return err
	}
	fmt.Println(fp)
	return nil
}
