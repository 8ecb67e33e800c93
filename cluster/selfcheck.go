package cluster

import (
	"context"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/internal/clock"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/durable"
)

const (
	selfCheckInterval = 2 * time.Second
	selfCheckTimeout  = 2 * time.Second
	// overdueSnapshotBytes is a threshold for the size of the Raft log since the last snapshot. The
	// next snapshot is overdue when that size exceeds both this threshold and twice
	// Config.SnapshotBytes.
	overdueSnapshotBytes = 512 << 20

	forgedFile = "last-forged" // in the data directory; holds selfCheck.lastForged in decimal
)

// selfCheck caches the results of the health checks that can block. Those checks run in the
// background, so that the node can respond to the leader's health poll even while a file system
// hangs.
type selfCheck struct {
	checkServices atomic.Pointer[func() *Services]

	services        atomic.Pointer[Services]
	snapshotOverdue atomic.Bool
	lastForged      atomic.Int64             // Unix milliseconds
	missing         atomic.Pointer[[]string] // voters that did not respond while there was no leader
}

func (c *selfCheck) isMissing(id string) bool {
	missing := c.missing.Load()
	return missing != nil && slices.Contains(*missing, id)
}

// ReportServices registers the function that provides the status of this node's services for the
// node's health Report. The node calls the function immediately, and then every two seconds.
func (n *Node) ReportServices(check func() *Services) {
	n.self.checkServices.Store(&check)
	n.self.services.Store(check())
}

// ReportForged notes in the node's health Report that a stored record has just failed its MAC
// check. The note is written to disk within two seconds, so that it survives a restart.
func (n *Node) ReportForged() { n.self.lastForged.Store(n.cfg.Clock().UnixMilli()) }

// loadForged reads the time at which this node last found a forged record, so that the status still
// reports it after a restart. It ignores a missing or damaged file.
func (n *Node) loadForged() {
	text, _ := os.ReadFile(n.replica.Path(forgedFile))
	if at, err := strconv.ParseInt(string(text), 10, 64); err == nil {
		n.self.lastForged.Store(at)
	}
}

// report returns this node's health without blocking.
func (n *Node) report() *Report {
	disk := n.replica.Disk.Status()
	return &Report{
		Time: n.cfg.Clock().UnixMilli(), Sealed: n.keys.Sealed(), DiskLow: disk.Low, DiskFull: disk.Full,
		SealFailing: n.sealHealth.Load().Failing(), LastForged: n.self.lastForged.Load(),
		SnapshotOverdue: n.self.snapshotOverdue.Load(), Services: n.self.services.Load(),
	}
}

// selfCheckLoop updates n.self until the node closes.
func (n *Node) selfCheckLoop() {
	var saved int64
	saveForged := func() { // after an error, such as a full disk, the next call tries again
		at := n.self.lastForged.Load()
		if at != saved && durable.WriteFile(n.replica.Path(forgedFile), strconv.AppendInt(nil, at, 10)) == nil {
			saved = at
		}
	}
	defer saveForged()
	for range replica.Every(n.replica.Ctx, selfCheckInterval) {
		saveForged()
		if check := n.self.checkServices.Load(); check != nil {
			n.self.services.Store((*check)())
		}
		index, _ := n.replica.Snapshots.Newest()
		n.self.snapshotOverdue.Store(
			int64(n.replica.Logs.BytesAfter(index)) > max(overdueSnapshotBytes, 2*n.cfg.SnapshotBytes))
		n.self.missing.Store(new(n.findMissingVoters()))
	}
}

// findMissingVoters polls the other voters and returns those that do not respond. If the cluster
// has a leader, findMissingVoters returns nil without polling, because the leader already polls all
// members.
func (n *Node) findMissingVoters() []string {
	if n.replica.Leader().ID != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.replica.Ctx, selfCheckTimeout)
	defer cancel()
	return replica.Without(replica.MapConcurrently(replica.Without(n.replica.Voters(), n.cfg.ID), func(id string) string {
		if _, err := n.peers.Client(id).Status(ctx, &peerpb.StatusRequest{Brief: true}); err != nil {
			return id
		}
		return ""
	}), "")
}

func servesWeb(r *Report) bool { return r.GetServices().GetWebServing() }

// runWebLeaderTask transfers leadership if this leader cannot serve the web UI and a healthy voter
// can. Followers forward browser requests to the leader, so without the transfer the web UI would
// be down on all nodes.
func (n *Node) runWebLeaderTask(ctx context.Context) {
	const pause, afterTransfer = 500 * time.Millisecond, 10 * time.Second
	for range replica.Every(ctx, pause) {
		if own := n.self.services.Load(); own == nil || own.GetWebServing() {
			continue
		}
		voters := n.replica.Voters()
		if i := slices.IndexFunc(voters, n.couldServeWeb); i >= 0 {
			n.membership.Leadership.TryTransfer(ctx, "this leader cannot serve the web UI", voters[i])
			replica.Pause(ctx, afterTransfer) // a failed transfer delays requests, so retry rarely
		}
	}
}

// couldServeWeb reports whether a voter can serve the web UI and is healthy enough to stay the
// leader after a transfer.
func (n *Node) couldServeWeb(id string) bool {
	m, _ := n.store.Member(id)
	o := n.membership.Observed(id)
	return replica.IsTrusted(m) && !m.NonVoter && servesWeb(o.Report) &&
		!o.Report.GetSealed() && !o.Report.GetSealFailing() && !o.Report.GetDiskLow() &&
		o.ClockOffset.Abs() < clock.MaxSkew/2 && n.membership.Health.StableFor(id, 0, time.Now())
}
