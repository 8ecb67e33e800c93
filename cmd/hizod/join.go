package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/hizo/hizo/api/bootstrap"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
)

// joinCluster waits for the join token file to appear, and then keeps trying to join the cluster
// until it succeeds.
func joinCluster(ctx context.Context, cfg *config.Config, log *slog.Logger, node *cluster.Node, fp string) error {
	if cfg.Join == nil || node.Initialized() {
		return nil
	}
	told, warned := false, ""
	var rejected [sha256.Size]byte // hash of the last token that the cluster rejected
	for {
		token, err := seal.ReadSecretFile(cfg.Join.TokenFile)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			if !told {
				told = true
				log.Info("waiting for a join token; on a machine with access to the cluster: hizo cluster join-token --node NAME --fingerprint KEY",
					"node", cfg.Node, "key_sha256", fp, "token_file", cfg.Join.TokenFile)
			}
		case err != nil:
			return fmt.Errorf("join.token_file: %w", err)
		case sha256.Sum256(token.Reveal()) == rejected:
			token.Wipe()
		default:
			err := node.Membership().Join(ctx, strings.TrimSpace(string(token.Reveal())))
			tried := sha256.Sum256(token.Reveal())
			token.Wipe()
			if err == nil {
				log.Info("joined; next, a SecurityEngineer approves this node: hizo cluster approve NODE", "node",
					cfg.Node, "key_sha256", fp)
				return nil
			}
			if ctx.Err() != nil || errors.Is(err, cluster.ErrAlreadyInitialized) {
				return nil
			}
			if errors.Is(err, cluster.ErrJoinToken) {
				// A replaced node often still has its predecessor's used token.
				rejected = tried
				log.Warn("the join token was rejected; waiting for a new one in the file", "node", cfg.Node,
					"key_sha256", fp, "token_file", cfg.Join.TokenFile, "error", err)
			} else if now := string(tried[:]) + err.Error(); now != warned {
				// Log each error only once per join token, because this loop runs five times a second.
				warned = now
				log.Warn("joining failed; trying again, also when the file changes", "token_file",
					cfg.Join.TokenFile, "error", err)
			}
		}
		if !cluster.Pause(ctx, 200*time.Millisecond) {
			return nil
		}
	}
}

// bootstrapFile is the content of the file that `hizo cluster init` reads. The file exists while
// this node waits to be initialized.
type bootstrapFile struct {
	path  string
	token string
}

func (b *bootstrapFile) write(cfg *config.Config, key [32]byte) error {
	f := bootstrap.File{
		Node: cfg.Node, Address: cfg.Clients.Advertise, KeySHA256: hex.EncodeToString(key[:]),
		Token: bootstrap.NewToken(),
	}
	b.token = f.Token
	return f.Write(b.path)
}

func (b *bootstrapFile) remove(log *slog.Logger) {
	if err := os.Remove(b.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("the bootstrap file could not be deleted; its token does not work any more", "error", err)
	}
}

func (b *bootstrapFile) removeOnceInitialized(ctx context.Context, log *slog.Logger, node *cluster.Node) {
	if b.token == "" {
		return
	}
	for !node.Initialized() {
		select {
		case <-ctx.Done():
			return
		case <-node.Store().Changed():
		}
	}
	b.remove(log)
}
