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

// CatchUp keeps the log that other members still need. Raft deletes old entries after each snapshot, whoever needs them. A member
// that takes long to install a snapshot would then be sent the next one, and so on for ever (hashicorp/raft#452).
//
// Followers keep the log too, because one of them may lead before the member has caught up. Nothing is kept for a member that is
// simply down. Nothing of this is on disk: after a restart, the node asks the members again before it deletes entries.
type CatchUp struct {
	*Replica

	mu    sync.Mutex
	needs map[string]uint64 // by member that is catching up: it needs the log from this index on, also while it does not answer
}

// FetchApplied asks a member for the last index that it has applied.
func (c *CatchUp) FetchApplied(ctx context.Context, id string) (uint64, error) {
	status, err := c.Peers.Client(id).Status(ctx, &peerpb.StatusRequest{Brief: true})
	return status.GetApplied(), err
}

// pollMembers asks the other members how far they are. It returns the oldest index that one of them needs.
func (c *CatchUp) pollMembers() (oldest uint64) {
	var ids []string
	for _, m := range c.Store.Members() {
		if m.ID != c.Config.ID {
			ids = append(ids, m.ID)
		}
	}
	type answer struct {
		id      string
		applied uint64
		err     error
	}
	ctx, cancel := context.WithTimeout(c.Ctx, time.Second)
	defer cancel()
	own := c.Store.Position().Index
	answers := MapConcurrently(ids, func(id string) answer {
		applied, err := c.FetchApplied(ctx, id)
		return answer{id, applied, err}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.needs, func(id string, _ uint64) bool { return !slices.Contains(ids, id) })
	oldest = math.MaxUint64
	for _, a := range answers {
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

// RetainedBytes returns how much of the log the member needs that is furthest behind; 0 if none is catching up.
func (c *CatchUp) RetainedBytes() (most int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, index := range c.needs {
		most = max(most, c.Logs.BytesAfter(index))
	}
	return most
}

// run notices when members have caught up.
func (c *CatchUp) run() {
	for range Every(c.Ctx, time.Second) {
		if c.RetainedBytes() > 0 {
			c.pollMembers()
		}
	}
}

// retainedLog is the log as Raft gets it.
type retainedLog struct {
	*logstore.Store
	catchUp  *CatchUp
	snapshot func() (index, term uint64) // the newest
}

// DeleteRange leaves old entries that a member needs, up to Config.CatchUpBytes. A later call deletes them, because Raft always begins
// at the first entry that there is.
func (l retainedLog) DeleteRange(from, to uint64) error {
	c := l.catchUp
	if at, _ := l.snapshot(); to > at || c.Disk.Status().Low { // entries after the snapshot go because they conflict with the leader's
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

// snapshotSender is a transport that tells catchUp which snapshots it sends.
type snapshotSender struct {
	RaftTransport
	catchUp *CatchUp
}

// InstallSnapshot keeps the log from the snapshot on. It begins that with the first byte, because Raft also tries members that are down.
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

// CaughtUp reports whether there is a leader, and this node is less than two seconds behind it. It may wait that long.
func (c *CatchUp) CaughtUp() bool {
	// The leader's position may count a few entries of Raft itself, which never reach this node's state.
	const slack = 8
	leader := c.Leader().ID
	if leader == "" || leader == c.Config.ID {
		return leader != ""
	}
	ctx, cancel := context.WithTimeout(c.Ctx, 2*time.Second)
	defer cancel()
	applied, err := c.FetchApplied(ctx, leader)
	if err != nil {
		return errors.Is(FromStatusError(err), ErrNotAllowed) // the leader does not answer this member yet
	}
	return c.Store.WaitApplied(ctx, applied-min(applied, slack)) == nil
}
