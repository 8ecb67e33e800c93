package cluster

import (
	"context"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
)

// diskTransferInterval is the interval between attempts to transfer leadership while disk space is
// low.
const diskTransferInterval = 2 * time.Second

// diskLoop measures free space until the node closes. While the disk is nearly full, a leader tries
// to transfer leadership.
func (n *Node) diskLoop() {
	if n.cfg.DiskReserve == 0 {
		return
	}
	var tried time.Time
	for range replica.Every(n.replica.Ctx, replica.DiskCheckInterval) {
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

// transferForDiskSpace transfers leadership to a voter with enough disk space. It returns an error
// if there is none.
func (n *Node) transferForDiskSpace() error {
	ctx, cancel := context.WithTimeout(n.replica.Ctx, 10*time.Second)
	defer cancel()
	if len(n.replica.Voters()) < 2 {
		return ErrDiskFull
	}
	return n.membership.Leadership.Transfer(ctx, "the disk is nearly full", "")
}
