package cluster

import (
	"context"
	"time"

	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

// diskTransferInterval is the interval between attempts to transfer leadership while disk space is
// low.
const diskTransferInterval = 2 * time.Second

// voterSilence is how long a voter must be unreachable before the leader stops counting on its disk.
const voterSilence = 10 * time.Second

// diskLoop measures free space until the node closes. While the disk is nearly full, a leader tries
// to transfer leadership.
func (n *Node) diskLoop() {
	if n.cfg.DiskReserve == 0 {
		return
	}
	var tried time.Time
	for range replica.Every(n.replica.Ctx, replica.DiskCheckInterval) {
		n.checkVoterDisks()
		if s := n.replica.Disk.Measure(); !s.Low || !n.Leading() {
			continue
		}
		if time.Since(tried) < diskTransferInterval {
			continue
		}
		err := n.transferForDiskSpace()
		tried = time.Now()
		n.replica.Disk.RejectProposals.Store(err != nil && n.IsLeader())
	}
}

// checkVoterDisks updates n.quorumLow and n.quorumFull from the reports of the other voters.
func (n *Node) checkVoterDisks() {
	var reports []*peerpb.Report
	if n.IsLeader() {
		for _, id := range n.replica.Voters() {
			report := n.membership.Observed(id).Report
			if report == nil && n.membership.Health.UnreachableFor(id, time.Now()) < voterSilence {
				report = &peerpb.Report{} // a slow voter, or the leader, whose disk admit checks itself
			}
			reports = append(reports, report)
		}
	}
	low, full := quorumLacksSpace(reports)
	n.quorumLow.Store(low)
	n.quorumFull.Store(full)
}

// quorumLacksSpace reports whether every quorum includes a voter whose disk is low, or full. It
// takes one report per voter. A voter without a report (nil) may be down, so it cannot make up for
// another voter that is low. But it may also be up, so it never blocks an administrator.
func quorumLacksSpace(reports []*peerpb.Report) (isLow, isFull bool) {
	var low, full, silent int
	for _, report := range reports {
		if report == nil {
			silent++
		}
		if report.GetDiskLow() {
			low++
		}
		if report.GetDiskFull() {
			full++
		}
	}
	spare := (len(reports) - 1) / 2 // voters that a quorum can do without
	return low > 0 && low+silent > spare, full > spare
}

// admit returns ErrDiskFull if a leader must not propose a command, for lack of space on its own
// disk or on those that a quorum needs. Otherwise a leader with a larger disk would use up the
// reserve of its followers, and then not even an administrator's request could commit.
func (n *Node) admit(mayUseReserve func() bool) error {
	if n.quorumFull.Load() || n.quorumLow.Load() && !mayUseReserve() {
		return ErrDiskFull
	}
	return n.replica.Disk.Admit(mayUseReserve)
}

// transferForDiskSpace transfers leadership to a voter with enough disk space. It returns an error
// if there is no such voter.
func (n *Node) transferForDiskSpace() error {
	ctx, cancel := context.WithTimeout(n.replica.Ctx, 10*time.Second)
	defer cancel()
	if len(n.replica.Voters()) < 2 {
		return ErrDiskFull
	}
	return n.membership.Leadership.Transfer(ctx, membership.ReasonDiskLow, "")
}
