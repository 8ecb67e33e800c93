package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/seal"
)

// runSealHealthTask transfers leadership when this leader's seal stops responding. Such a leader
// keeps replicating over existing streams, but it cannot sign checkpoints or authenticate new
// streams, so restarted nodes could not reach it.
//
// If every node has lost its HSM, a transfer does not help. So a node transfers for this reason at
// most once a minute.
func (n *Node) runSealHealthTask(ctx context.Context) {
	const pause, limit, between = time.Second, 2 * time.Second, time.Minute
	failed := 0
	for range replica.Every(ctx, pause) {
		check, cancel := context.WithTimeout(ctx, limit)
		err := n.cfg.Seal.Healthy(check)
		cancel()
		if err == nil || errors.Is(err, seal.ErrBusy) || ctx.Err() != nil { // ErrBusy is overload, which a transfer would only move to the next leader
			failed = 0
			continue
		}
		// Ignore a single failure, because the seal reopens a lost session.
		if failed++; failed < 2 || time.Since(n.lastSealTransfer) < between {
			continue
		}
		n.lastSealTransfer = time.Now()
		n.log.Warn("this leader's seal is not responding; transferring leadership", "error", err)
		n.membership.Leadership.TryTransfer(ctx, "the seal is not responding", "")
	}
}
