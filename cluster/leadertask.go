package cluster

import (
	"context"
)

// LeaderTask is background work that runs on the leader, once per term. It starts after the node
// has applied all entries of earlier terms and its clock is confirmed. The node may be sealed. The
// task must return when ctx is done.
type LeaderTask func(ctx context.Context, n *Node, t *Term)

// serializeTask makes each run of task wait until the previous term's run has returned. The new
// term itself does not wait: a backup can hang in a write to a file server that no context cancels,
// and that must not block all writes to the cluster.
func serializeTask(task LeaderTask) LeaderTask {
	turn := make(chan struct{}, 1)
	return func(ctx context.Context, n *Node, t *Term) {
		select {
		case turn <- struct{}{}:
		case <-ctx.Done():
			return
		}
		defer func() { <-turn }()
		task(ctx, n, t)
	}
}
