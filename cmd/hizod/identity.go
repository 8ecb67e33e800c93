package main

import (
	"fmt"
	"os"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

type identityCmd struct {
	Config string `required:"" type:"path" help:"Configuration file (YAML)."`
}

// Run prints the fingerprint of the node's identity key. The first run generates the key.
func (c *identityCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	s, err := openNodeSeal(cfg, out.logger(cfg.Log))
	if err != nil {
		return err
	}
	defer s.Close()
	fp, err := fingerprint(s)
	if err != nil {
		return err
	}
	return out.print(fields{"node": cfg.Node, "fingerprint": fp}, "%s\n", fp)
}
