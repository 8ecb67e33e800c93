package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/seal"
)

// runSealHealthTask transfers leadership when this leader's seal device stops responding. Without
// the device, the leader cannot sign audit checkpoints or authenticate new connections from other
// nodes.
//
// A node gives up leadership for this reason at most once a minute, so that leadership does not
// circulate rapidly when all seal devices are down.
func (n *Node) runSealHealthTask(ctx context.Context) {
	const pause, limit, between = time.Second, 2 * time.Second, time.Minute
	failed := 0
	for range replica.Every(ctx, pause) {
		check, cancel := context.WithTimeout(ctx, limit)
		err := n.cfg.Seal.Healthy(check)
		cancel()
		// a busy seal device is not a failure: a new leader would get the same load
		if err == nil || errors.Is(err, seal.ErrBusy) || ctx.Err() != nil {
			failed = 0
			continue
		}
		// Ignore a single failure, because the seal reconnects by itself after losing its HSM
		// session.
		if failed++; failed < 2 || time.Since(n.lastSealTransfer) < between {
			continue
		}
		n.lastSealTransfer = time.Now()
		n.log.Warn("this leader's seal is not responding; transferring leadership", "error", err)
		n.membership.Leadership.TryTransfer(ctx, "the seal is not responding", "")
	}
}
