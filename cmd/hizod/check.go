package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

type checkCmd struct {
	Config string `required:"" type:"path" help:"Configuration file (YAML)."`
	Token  bool   `help:"Also test the TPM or HSM with temporary keys, measure its speed, and remove the keys. The node can be running."`
}

// Run reports all errors in a configuration. Without --token it opens no file, port or HSM that the
// configuration names.
func (c *checkCmd) Run() error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	if cfg.Gossip.Listen != "" {
		if _, err := gossipNetworks(cfg.Gossip); err != nil {
			return err
		}
	}
	if _, err := rotationTargets(cfg.Rotation, nil); err != nil {
		return err
	}
	fmt.Printf("%s: the configuration of node %s is in order\n", c.Config, cfg.Node)
	if !c.Token {
		return nil
	}
	if err := hardenProcess(false); err != nil { // this process will hold the PIN
		return err
	}
	// Keep catching signals until the check returns, so that a second signal does not leave test
	// keys behind. This cannot hang, because each call to the HSM has a timeout.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	return checkToken(ctx, cfg, 500*time.Millisecond, os.Stdout)
}
