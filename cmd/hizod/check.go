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
	Token  bool   `help:"Also try the TPM or token with test keys, measure its speed, and remove the test keys. The node may be running."`
}

// Run reports all mistakes in a configuration. Without --token it opens no file, port or HSM that the configuration names.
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
	// A second signal does not end the process either, because test keys would stay. Each call to the token has a time limit.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	return checkToken(ctx, cfg, 500*time.Millisecond, os.Stdout)
}
