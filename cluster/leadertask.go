package cluster

import (
	"context"
)

// LeaderTask is background work that runs on the leader, once per term. It starts after the node
// has applied all entries of earlier terms and its clock is confirmed. The node may be sealed. The
// task must return when ctx is done.
type LeaderTask func(ctx context.Context, n *Node, t *Term)

// serializeTask wraps a task so that its run in a new term waits until its run in the previous term
// has returned. The rest of the new term starts without waiting. A task can hang even after its
// context is canceled, for example a backup to a dead file server, and such a hang must not block
// all writes to the cluster.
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
