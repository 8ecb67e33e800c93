package replica

import (
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/cluster/peerpb"
)

// CatchUp retains the log entries that lagging members still need. On its own, Raft compacts the
// log after each snapshot, even if a member still needs those entries. A member that is slow to
// install a snapshot would then be sent one snapshot after another (hashicorp/raft#452).
//
// Followers retain the entries too, because any follower may become leader. A member that is simply
// down does not cause entries to be retained. CatchUp keeps its state in memory only, so a
// restarted node polls the members before it deletes entries.
type CatchUp struct {
	*Replica

	mu    sync.Mutex
	needs map[string]uint64 // first log index that each lagging member needs; kept while the member is unreachable
}

// FetchApplied asks a member for the last index that it has applied.
func (c *CatchUp) FetchApplied(ctx context.Context, id string) (uint64, error) {
	status, err := c.Peers.Client(id).Status(ctx, &peerpb.StatusRequest{Brief: true})
	return status.GetApplied(), err
}

// pollMembers fetches the other members' applied indexes, and returns the oldest index that any of
// them needs.
func (c *CatchUp) pollMembers() (oldest uint64) {
	var ids []string
	for _, m := range c.Store.Members() {
		if m.ID != c.Config.ID {
			ids = append(ids, m.ID)
		}
	}
	type response struct {
		id      string
		applied uint64
		err     error
	}
	ctx, cancel := context.WithTimeout(c.Ctx, time.Second)
	defer cancel()
	own := c.Store.Position().Index
	results := MapConcurrently(ids, func(id string) response {
		applied, err := c.FetchApplied(ctx, id)
		return response{id, applied, err}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.needs, func(id string, _ uint64) bool { return !slices.Contains(ids, id) })
	oldest = math.MaxUint64
	for _, a := range results {
		switch sent := c.needs[a.id]; {
		case a.err != nil:
		case a.applied >= sent && a.applied+maxAppendEntries >= own:
			delete(c.needs, a.id)
			oldest = min(oldest, a.applied)
		default:
			c.needs[a.id] = max(sent, a.applied)
		}
	}
	for _, index := range c.needs {
		oldest = min(oldest, index)
	}
	return oldest
}

// RetainedBytes returns the size of the log needed by the member that is furthest behind, or 0 if
// none is catching up.
func (c *CatchUp) RetainedBytes() (most int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, index := range c.needs {
		most = max(most, c.Logs.BytesAfter(index))
	}
	return most
}

// run polls lagging members until the node closes, so that their log entries can be compacted once
// they have caught up.
func (c *CatchUp) run() {
	for range Every(c.Ctx, time.Second) {
		if c.RetainedBytes() > 0 {
			c.pollMembers()
		}
	}
}

// retainedLog is a log store that does not compact the entries that CatchUp retains for lagging
// members.
type retainedLog struct {
	*logstore.Store
	catchUp  *CatchUp
	snapshot func() (index, term uint64) // returns the position of the latest snapshot
}

// DeleteRange deletes log entries, but keeps up to Config.CatchUpBytes of entries that a lagging
// member still needs. A later compaction deletes the kept entries.
func (l retainedLog) DeleteRange(from, to uint64) error {
	c := l.catchUp
	// Delete the whole range if it extends past the snapshot, because Raft is then removing
	// conflicting entries rather than compacting. Also delete the whole range if disk space is low.
	if at, _ := l.snapshot(); to > at || c.Disk.Status().Low {
		return l.Store.DeleteRange(from, to)
	}
	keep := c.pollMembers()
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if bound := last + 1 - l.EntriesWithin(c.Config.CatchUpBytes); max(keep, from) < min(bound, to+1) {
		c.Log.Warn("a member needs more log than is kept for it, and may be sent the whole state again: raise raft.catch_up_mib",
			"kept_mib", c.Config.CatchUpBytes>>20)
		keep = bound
	}
	if keep <= from {
		return nil
	}
	return l.Store.DeleteRange(from, min(to, keep-1))
}

// snapshotSender is a transport that reports outgoing snapshots to CatchUp.
type snapshotSender struct {
	RaftTransport
	catchUp *CatchUp
}

// InstallSnapshot sends a snapshot to a member, and makes CatchUp retain the log entries that
// follow the snapshot. Retention starts only once the transport begins to send the data, so that
// nothing is retained for a member that is down.
func (s snapshotSender) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	return s.RaftTransport.InstallSnapshot(id, to, args, resp, io.MultiReader(onRead(func() {
		s.catchUp.mu.Lock()
		defer s.catchUp.mu.Unlock()
		s.catchUp.needs[string(id)] = args.LastLogIndex
	}), data))
}

// onRead is an empty reader that calls a function when it is read.
type onRead func()

func (f onRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// CaughtUp waits up to two seconds for this node to reach the leader's applied index, and reports
// whether it did. It returns false if there is no leader.
func (c *CatchUp) CaughtUp() bool {
	// Allow a lag of a few entries. The leader's index may include Raft-internal entries, which are
	// never applied to the state.
	const slack = 8
	leader := c.Leader().ID
	if leader == "" || leader == c.Config.ID {
		return leader != ""
	}
	ctx, cancel := context.WithTimeout(c.Ctx, 2*time.Second)
	defer cancel()
	applied, err := c.FetchApplied(ctx, leader)
	if err != nil {
		// The leader may not accept this member's RPCs yet. The lag is then unknown, so treat the
		// node as caught up.
		return errors.Is(FromStatusError(err), ErrNotAllowed)
	}
	return c.Store.WaitApplied(ctx, applied-min(applied, slack)) == nil
}
