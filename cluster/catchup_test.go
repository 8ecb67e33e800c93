package cluster_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hizo/hizo/cluster/clustertest"
)

// installations is a log handler that counts snapshot installations. It blocks the node in each
// installation until `release` is called.
type installations struct {
	count   atomic.Int32
	held    chan struct{}
	release func()
}

func (i *installations) Enabled(context.Context, slog.Level) bool { return true }
func (i *installations) WithAttrs([]slog.Attr) slog.Handler       { return i }
func (i *installations) WithGroup(string) slog.Handler            { return i }
func (i *installations) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "state restored from a snapshot" {
		i.count.Add(1)
		<-i.held
	}
	return nil
}

// slowReturn restarts a lagging node and blocks it in a snapshot installation, while the other
// nodes write and take snapshots. The node is still blocked when slowReturn returns. The `since`
// result is the size of the audit log at the time of the restart.
func slowReturn(
	t *testing.T, bound int64,
) (c *clustertest.Cluster, away *clustertest.Node, seen *installations, since uint64) {
	seen = &installations{held: make(chan struct{})}
	seen.release = sync.OnceFunc(func() { close(seen.held) })
	c = clustertest.Start(t, clustertest.Options{Logger: slog.New(seen), CatchUpBytes: bound})
	t.Cleanup(seen.release)
	if away = c.Nodes[2]; away.IsLeader() {
		away = c.Nodes[1]
	}
	write := func() {
		for i := range 80 {
			cmd := record(fmt.Sprint("r", i))
			// Make the snapshot large, because Raft allows more time for installing a larger
			// snapshot.
			cmd.Audits[0].Generation, cmd.Audits[0].Private = 1, make([]byte, 16<<10)
			c.Must(cmd)
		}
	}
	compact := func() {
		for _, n := range c.Running() {
			if n != away {
				c.Await("a snapshot", func() bool { c.Must(record("more")); return n.Compact() == nil })
			}
		}
	}
	c.Kill(away)
	behind := away.Store().Position().Index
	write()
	c.Await("the log to begin after what the node has", func() bool {
		compact()
		return c.Leader().FirstLog() > behind+1
	})
	write()
	since = c.Leader().Store().AuditSize()
	c.Restart(away)
	c.Await("the installation", func() bool { return seen.count.Load() == 1 })
	// Wait until the other nodes can reach the node again, which takes up to a second. They do not
	// retain Raft log entries for an unreachable member.
	for _, n := range c.Running() {
		c.Await("the others to reach the node", func() bool { return n == away || n.Reaches(away.ID) })
	}
	for range 2 {
		write()
		compact()
	}
	return c, away, seen, since
}

func TestOneInstallationIsEnough_Slow(t *testing.T) {
	t.Parallel()
	c, away, seen, since := slowReturn(t, 0)
	installed := away.Store().Position().Index
	for _, n := range c.Running() { // includes the follower, which may become the next leader
		if n != away && n.FirstLog() > installed+maxCompactionGap {
			t.Errorf("the log of %s begins at %d, and the node needs it from %d", n.ID, n.FirstLog(), installed)
		}
	}
	if held := clustertest.Metric(t, c.Leader().Metrics, "hizo_log_catch_up_bytes", nil); held < 3<<20 {
		t.Errorf("the metric says that %.0f bytes are kept", held)
	}
	for r, err := range c.Leader().Store().AuditRecords(since, c.Leader().Store().AuditSize()) {
		if err != nil || r.Action == "unseal" || r.Action == "share.release" {
			t.Errorf("before the node has caught up: %s, %v", r.Action, err)
		}
	}
	seen.release()
	c.AwaitReady()
	if n := seen.count.Load(); n != 1 {
		t.Errorf("%d installations", n)
	}
	c.Await("the kept log to go", func() bool {
		c.Must(record("more"))
		leader := c.Leader()
		return leader.Compact() == nil && clustertest.Metric(t, leader.Metrics, "hizo_log_catch_up_bytes", nil) == 0 &&
			clustertest.Metric(t, leader.Metrics, "hizo_log_bytes", nil) < 1<<20
	})
}

// maxCompactionGap is the maximum number of entries by which a follower's log compaction can be
// ahead of the leader's in slowReturn.
const maxCompactionGap = 10

func TestKeptLogHasABound_Slow(t *testing.T) {
	t.Parallel()
	c, _, seen, _ := slowReturn(t, 1<<20)
	c.Await("a log of the size of the bound", func() bool {
		c.Must(record("more"))
		leader := c.Leader()
		return leader.Compact() == nil && int64(clustertest.Metric(t, leader.Metrics, "hizo_log_bytes", nil))>>16 == 15
	})
	seen.release()
	c.AwaitReady()
	if n := seen.count.Load(); n != 2 {
		t.Errorf("%d installations", n)
	}
}
