package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/seal"
)

// runSealHealthTask hands leadership over when this leader's seal does not answer. Such a leader goes on replicating over the streams
// that it has, but it can sign no checkpoint and no new stream: nodes that come back could not reach it.
//
// If all nodes have lost their HSMs, no successor is better. So a node hands over for this reason once a minute at most.
func (n *Node) runSealHealthTask(ctx context.Context) {
	const pause, limit, between = time.Second, 2 * time.Second, time.Minute
	failed := 0
	for range replica.Every(ctx, pause) {
		check, cancel := context.WithTimeout(ctx, limit)
		err := n.cfg.Seal.Healthy(check)
		cancel()
		if err == nil || errors.Is(err, seal.ErrBusy) || ctx.Err() != nil { // the load would follow to the next leader
			failed = 0
			continue
		}
		// Only the second failure in a row counts: a session that was lost is opened again.
		if failed++; failed < 2 || time.Since(n.lastSealTransfer) < between {
			continue
		}
		n.lastSealTransfer = time.Now()
		n.log.Warn("this leader's seal does not answer; another node has to lead", "error", err)
		n.membership.Leadership.TryTransfer(ctx, "the seal does not answer", "")
	}
}
