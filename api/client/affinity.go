package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// Each watch ranks the nodes in its own random order (see Client.ranked) and connects to its
// top-ranked node. If that node fails, the watch moves to another node, and returns once the
// preferred node is ready again. Returning keeps the watches evenly spread after a rolling restart.
// A watch misses no events when it moves.

// affinity holds a call's order of preference among the nodes, and the node that the call currently
// uses. It is only for calls that any node can serve. Only the caller's goroutine uses it.
type affinity struct {
	seed uint64
	at   string
	// rejected is set when a node is full or lags. Such a node still reports that it is ready, so the
	// next stream waits much longer before it returns.
	rejected bool
}

type affinityKey struct{}

func newAffinity() *affinity { return &affinity{seed: rand.Uint64()} }

func withAffinity(ctx context.Context, p *affinity) context.Context {
	return context.WithValue(ctx, affinityKey{}, p)
}

func affinityOf(ctx context.Context) *affinity {
	if p, ok := ctx.Value(affinityKey{}).(*affinity); ok {
		return p
	}
	return newAffinity()
}

// errPreferredNodeReady is the cause with which a watch cancels its stream in order to move back to
// a preferred node.
var errPreferredNodeReady = errors.New("a node that this watch prefers is ready again")

// awaitPreferredNode polls the nodes that p ranks above its current node, and calls `leave` when one
// of them is ready. The interval has random jitter, so that watches do not all return to a
// restarted node at once.
func (c *Client) awaitPreferredNode(ctx context.Context, p affinity, every time.Duration, leave func(error)) {
	for sleep(ctx, every/2+rand.N(every)) {
		c.refresh(false)
		for _, addr := range c.ranked(p.seed) {
			if weight(p.seed, addr) <= weight(p.seed, p.at) {
				continue
			}
			check, cancel := context.WithTimeout(ctx, c.cfg.SuspectAfter)
			_, ready := c.checkHealth(check, addr, hizov1.HealthReady)
			cancel()
			if ready && ctx.Err() == nil {
				c.markHealthy(addr)
				leave(errPreferredNodeReady)
				return
			}
		}
	}
}
