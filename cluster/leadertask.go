package cluster

import (
	"context"
)

// LeaderTask is work that the leader does in each of its terms. The node calls it when it has applied all entries of earlier terms
// and its clock is confirmed. The node may be sealed. A duty returns when ctx ends.
type LeaderTask func(ctx context.Context, n *Node, t *Term)

// serializeTask has a duty of the next term wait for that of the last. The next term itself does not wait: a backup may hang in a
// write to a file server, which no context ends, and until then nobody could write to the cluster.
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
