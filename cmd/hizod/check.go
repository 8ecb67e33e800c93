package main

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

type checkCmd struct {
	Config string `required:"" type:"path" help:"Configuration file (YAML)."`
	Token  bool   `help:"Also test and benchmark the TPM, HSM or KMS with temporary keys. You can do this while the node runs."`
}

// Run reports all errors in a configuration file, and files that it names and that are missing or
// not private. It contacts a KMS only to check seal.peer_keys. With --token, it also tests the HSM.
func (c *checkCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	skipped, missing := cfg.CheckFiles()
	if _, err := rotationTargets(cfg.Rotation, nil); err != nil || missing != nil {
		return errors.Join(err, missing)
	}
	if !out.json {
		fmt.Fprintf(out.stdout, "%s: the configuration of node %s is valid\n", c.Config, cfg.Node)
	}
	for _, key := range skipped {
		fmt.Fprintf(out.notes(), "%s names a systemd credential, which only `hizod-offline check` can check\n", key)
	}
	if cfg.Seal.IsKMS() {
		if err := checkPeerKeys(context.Background(), cfg.Seal, out); err != nil {
			return err
		}
	}
	if !c.Token {
		result := fields{"node": cfg.Node, "valid": true}
		if cfg.Seal.IsKMS() {
			result["peer_keys_denied"] = len(cfg.Seal.PeerKeys)
		}
		return out.printJSON(result)
	}

	// Catch signals until the check returns, so that even a repeated signal cannot kill the process
	// before the test keys are deleted from the HSM. The check cannot hang, because each HSM call
	// has a timeout.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	return checkToken(ctx, cfg, 500*time.Millisecond, out)
}

// checkPeerKeys verifies that the KMS denies this node the use of each key in seal.peer_keys. It
// first uses the node's own keys, because a denial proves nothing about credentials that are denied
// everything.
func checkPeerKeys(ctx context.Context, cfg config.Seal, out output) error {
	result := "seal.peer_keys is empty, so it is not verified that this node is denied the keys of other nodes"
	if len(cfg.PeerKeys) > 0 {
		s, remove, err := openScratchKMS(ctx, cfg)
		if err != nil {
			return err
		}
		if err := errors.Join(s.CheckPeerKeys(ctx), s.Close(), remove()); err != nil {
			return err
		}
		result = fmt.Sprintf("this node can use its own keys, and is denied the %d in seal.peer_keys (%s)",
			len(cfg.PeerKeys), s.Describe().Product)
	}
	if !out.json {
		fmt.Fprintln(out.stdout, result)
	}
	return nil
}
