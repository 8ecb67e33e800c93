package cluster

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

var errPowerCut = errors.New("the disk has no power")

// simLog is a simulated on-disk log. Appends take time, so other events can interleave. An append
// that has not finished at a power failure is lost.
type simLog struct {
	*raft.InmemStore
	snapshot  func() (index, term uint64) // returns the position of the latest snapshot
	off, full atomic.Bool
	hang      atomic.Int64 // extra delay of the next append, in nanoseconds
	synced    sync.Map     // index and term of each entry that was ever on the disk
}

func (l *simLog) had(e *raft.Log) bool {
	_, ok := l.synced.Load([2]uint64{e.Index, e.Term})
	return ok
}

// inSnapshot reports whether the node's newest snapshot covers the entry. A leader that missed the
// response to InstallSnapshot sends such entries, and the follower need not store them again.
func (l *simLog) inSnapshot(e *raft.Log) bool {
	index, term := l.snapshot()
	return e.Index < index && e.Term <= term || e.Index == index && e.Term == term
}

// open prepares the log when a node starts. Like logstore.Open, it deletes all entries if the log
// ends before the newest snapshot.
func (l *simLog) open(snapshot func() (index, term uint64)) {
	l.snapshot = snapshot
	at, _ := snapshot()
	if last, _ := l.LastIndex(); last < at {
		_ = l.DeleteRange(1, at) // an InmemStore does not fail
	}
}

// GetLog returns a placeholder for the newest snapshot's index if the log has no matching entry, as
// logstore.Store does. Otherwise a follower whose log continues past the snapshot would be sent
// that snapshot forever (raft issue 697).
func (l *simLog) GetLog(index uint64, entry *raft.Log) error {
	if at, term := l.snapshot(); index <= at && (l.InmemStore.GetLog(at, entry) != nil || entry.Term != term) {
		if index < at {
			return raft.ErrLogNotFound
		}
		*entry = raft.Log{Index: at, Term: term, Type: raft.LogNoop}
		return nil
	}
	return l.InmemStore.GetLog(index, entry)
}

func (l *simLog) Prepare([]*raft.Log) (bool, error) {
	if l.full.Load() {
		return false, ErrDiskFull
	}
	return true, nil
}

func (l *simLog) StorePrepared(entries []*raft.Log) error { return l.StoreLogs(entries) }
func (l *simLog) StoreLog(entry *raft.Log) error          { return l.StoreLogs([]*raft.Log{entry}) }

func (l *simLog) StoreLogs(entries []*raft.Log) error {
	if l.full.Load() {
		return ErrDiskFull
	}
	time.Sleep(time.Duration(l.hang.Swap(0)) + time.Duration(rand.IntN(2000))*time.Microsecond)
	if l.off.Load() {
		return errPowerCut
	}
	for _, e := range entries {
		l.synced.Store([2]uint64{e.Index, e.Term}, true)
	}
	return l.InmemStore.StoreLogs(entries)
}

// crashableLog stops the calling goroutine when GetLog fails because of a simulated power failure.
// If GetLog returned the error, Raft would panic and take down the other nodes in the process.
type crashableLog struct{ raft.LogStore }

func (l crashableLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.LogStore.GetLog(index, entry)
	if errors.Is(err, errPowerCut) {
		runtime.Goexit()
	}
	return err
}

// checkedState and checkedTransport together verify that a committed entry is on the disk of every
// node that Raft counted toward its quorum.
type checkedState struct {
	*fsm.Store
	t *testing.T
	n *simNode
}

func (s checkedState) Apply(e *raft.Log) any {
	if !s.n.log.had(e) {
		s.t.Errorf("durability: %s applies entry %d, which is not on its disk", s.n.id, e.Index)
	}
	return s.Store.Apply(e)
}

type checkedTransport struct {
	replica.RaftTransport
	w *simCluster
}

func (c checkedTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	err := c.RaftTransport.AppendEntries(id, to, args, resp)
	for _, n := range c.w.nodes {
		for _, e := range args.Entries {
			if n.id == id && err == nil && resp.Success && !n.log.had(e) && !n.log.inSnapshot(e) {
				c.w.t.Errorf("durability: %s acknowledges entry %d, which is not on its disk", id, e.Index)
			}
		}
	}
	return err
}

// InstallSnapshot takes simulated time. Otherwise a leader that resends a snapshot in a loop would
// keep the simulated clock from advancing.
func (c checkedTransport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	time.Sleep(10 * time.Millisecond)
	err := c.RaftTransport.InstallSnapshot(id, to, args, resp, data)
	if err == nil && resp.Success {
		c.w.hmu.Lock()
		defer c.w.hmu.Unlock()
		what := fmt.Sprintf("%s has installed snapshot %d in term %d", id, args.LastLogIndex, args.Term)
		if c.w.installed[what]++; c.w.installed[what] == 5 {
			c.w.t.Errorf("liveness: %s five times", what)
		}
	}
	return err
}

// TestSimLeadersDisk forces the races that replica.ParallelLog guards against, which random faults
// rarely hit. In each scenario, the leader's next append takes a second.
func TestSimLeadersDisk(t *testing.T) {
	for name, scene := range map[string]func(diskScenario){
		"followers write meanwhile": diskScenario.followersWrite,
		"power cut":                 diskScenario.powerCut,
		"one voter":                 diskScenario.oneVoter,
		"deposed":                   diskScenario.deposed,
		"snapshot":                  diskScenario.snapshot,
		"full":                      diskScenario.full,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := diskScenario{simCluster: newSimCluster(t, 1, 3)}
				for _, n := range s.nodes {
					s.start(n, true)
					defer s.crash(n)
				}
				s.initialize()
				time.Sleep(100 * time.Millisecond)
				for _, n := range s.nodes {
					if n.raft.State() == raft.Leader {
						s.leader = n
					} else {
						s.others = append(s.others, n)
					}
				}
				s.leader.log.hang.Store(int64(time.Second))
				scene(s)
			})
		})
	}
}

type diskScenario struct {
	*simCluster
	leader *simNode
	others []*simNode
}

// propose proposes an entry, and returns once the followers have had time to store it.
func (s diskScenario) propose() (*raft.Log, raft.ApplyFuture) {
	r, record := s.leader.raft, fsm.EncodeCommand(simLogin(s.requestID(), "s"))
	e := &raft.Log{Index: r.LastIndex() + 1, Term: r.CurrentTerm(), Data: fsm.EncodeEntry(fsm.Entry{
		Time: time.Now().UnixMilli(), Records: [][]byte{record},
	})}
	future := r.Apply(e.Data, 0)
	time.Sleep(20 * time.Millisecond)
	return e, future
}

func (s diskScenario) followersWrite() {
	e, future := s.propose()
	if !s.others[0].log.had(e) || s.leader.log.had(e) {
		s.t.Error("the followers wait for the leader's disk")
	}
	if err := future.Error(); err != nil {
		s.t.Error(err)
	}
}

// The leader restarts without an entry that it had already replicated, and receives it from the new
// leader.
func (s diskScenario) powerCut() {
	e, future := s.propose()
	s.leader.log.off.Store(true)
	time.Sleep(2 * time.Second)
	s.crash(s.leader)
	if future.Error() == nil || s.leader.log.had(e) || !s.leader.halted.Load() {
		s.t.Error("durability: the leader went on after its write was lost")
	}
	s.start(s.leader, false)
	time.Sleep(5 * time.Second)
	if !s.leader.log.had(e) {
		s.t.Error("the former leader did not get its entry back")
	}
	s.verify()
}

// The other nodes are demoted to non-voters. The leader then commits alone, starting with the entry
// that demotes the last other voter.
func (s diskScenario) oneVoter() {
	for _, n := range s.others {
		if err := s.leader.raft.DemoteVoter(n.id, 0, 0).Error(); err != nil ||
			!s.leader.log.had(&raft.Log{Index: s.leader.raft.LastIndex(), Term: s.leader.raft.CurrentTerm()}) {
			s.t.Errorf("durability: a configuration is in force that is not on the leader's disk: %v", err)
		}
		s.leader.log.hang.Store(int64(time.Second))
	}
	if _, future := s.propose(); future.Error() != nil {
		s.t.Error(future.Error())
	}
	// shut Raft down directly, because the crash method would wait forever for the only voter to
	// step down
	_ = s.leader.raft.Shutdown().Error()
}

// A leader is deposed while it is still writing an entry to disk. The new leader then sends it that
// same entry.
func (s diskScenario) deposed() {
	e, _ := s.propose()
	id, to := []byte(s.others[0].id), s.leader.trans.LocalAddr()
	_, successor := raft.NewInmemTransportWithTimeout("", time.Minute)
	successor.Connect(to, s.leader.trans)
	var resp raft.AppendEntriesResponse
	err := checkedTransport{successor, s.simCluster}.AppendEntries(s.leader.id, to, &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: id, Addr: id},
		Term:      e.Term + 1, PrevLogEntry: e.Index - 1, PrevLogTerm: e.Term, Entries: []*raft.Log{e},
	}, &resp)
	if err != nil || !resp.Success {
		s.t.Errorf("append: %v, %+v", err, resp)
	}
}

func (s diskScenario) snapshot() {
	e, _ := s.propose()
	if err := s.leader.raft.Snapshot().Error(); err != nil || !s.leader.log.had(e) {
		s.t.Errorf("durability: a snapshot has overtaken an append: %v", err)
	}
}

func (s diskScenario) full() {
	s.leader.log.full.Store(true)
	if e, future := s.propose(); s.others[0].log.had(e) || s.leader.halted.Load() ||
		!errors.Is(future.Error(), ErrDiskFull) {
		s.t.Error("durability: the leader has taken an entry for which it has no room")
	}
}
