package replica

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// TwoStepLog is a log that can append in two steps, as logstore.Store does.
type TwoStepLog interface {
	raft.LogStore
	Prepare(entries []*raft.Log) (reserved bool, err error)
	StorePrepared(entries []*raft.Log) error
}

// ParallelLog lets a leader write an entry to its disk while the followers write it to theirs
// (Ongaro, "Consensus: Bridging Theory and Practice", section 10.2.1).
//
// Raft assumes that an entry is on the leader's disk as soon as StoreLogs returns, but here
// StoreLogs may return before the write has finished. These rules keep that safe:
//
//  1. StoreLogs returns early only for commands, on a leader, with at least two voters. So nothing
//     commits without a follower's response.
//  2. Raft sees a follower's response only once the entries of the request are on the local disk
//     (parallelTransport).
//  3. Only a leader may read an entry that is not on disk yet. A deposed leader would acknowledge
//     or apply it.
//  4. Disk space is reserved first. If the write still fails, the process exits, because Raft
//     cannot retract the entry.
//  5. Pipelining is disabled, because it would bypass rule 2 (AppendGuard).
//  6. Other changes of the log, and snapshots (parallelSnapshots), wait for the write. So the disk
//     sees them in Raft's order.
type ParallelLog struct {
	TwoStepLog
	halt  func(error)
	raft  atomic.Pointer[raft.Raft] // Raft instance; nil while Raft starts
	write atomic.Pointer[logWrite]  // write that is in progress or has failed; nil if all entries are on disk
	idle  idleAppends
}

// logWrite is an append that continues after StoreLogs has returned.
type logWrite struct {
	entries []*raft.Log // entries with consecutive indexes
	done    chan struct{}
	err     error // result of the write; set before done is closed
}

// NewParallelLog wraps a log store. The `halt` function is called if a write fails after StoreLogs
// has returned. A Raft instance that uses the returned log must also use WrapTransport and
// WrapSnapshots.
func NewParallelLog(log TwoStepLog, halt func(error)) *ParallelLog {
	l := &ParallelLog{TwoStepLog: log, halt: halt}
	l.idle.upToDate = make(map[raft.ServerID]upToDate)
	l.idle.leads = func(term uint64) bool { return l.isLeader() && l.raft.Load().CurrentTerm() == term }
	return l
}

// SetRaft enables parallel writes. Call it once Raft has started.
func (l *ParallelLog) SetRaft(r *raft.Raft) {
	l.idle.watch(r)
	l.raft.Store(r)
}

// WrapTransport returns a transport that withholds a follower's response from Raft until the
// request's entries are on the local disk (rule 2 of ParallelLog).
func (l *ParallelLog) WrapTransport(t RaftTransport) RaftTransport {
	return parallelTransport{idleTransport{t, &l.idle}, l}
}

// WrapSnapshots returns a snapshot store that waits for a pending log write (rule 6 of
// ParallelLog).
func (l *ParallelLog) WrapSnapshots(s raft.SnapshotStore) raft.SnapshotStore {
	return parallelSnapshots{s, l}
}

func (l *ParallelLog) isLeader() bool {
	r := l.raft.Load()
	return r != nil && r.State() == raft.Leader
}

// mayReturnEarly reports whether StoreLogs may return before the entries are on disk (rule 1 of
// ParallelLog). The set of voters cannot change during this check, because Raft changes that set on
// the same goroutine that calls StoreLogs.
func (l *ParallelLog) mayReturnEarly(entries []*raft.Log) bool {
	if len(entries) == 0 || !l.isLeader() {
		return false
	}
	voters := 0
	for _, s := range l.raft.Load().GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return voters >= 2 && !slices.ContainsFunc(entries, func(e *raft.Log) bool { return e.Type != raft.LogCommand })
}

// waitForWrite waits until the log up to index is on disk.
func (l *ParallelLog) waitForWrite(index uint64) error {
	w := l.write.Load()
	if w == nil || index < w.entries[0].Index {
		return nil
	}
	<-w.done
	return w.err
}

// Flush waits until all appended entries are on disk.
func (l *ParallelLog) Flush() error { return l.waitForWrite(math.MaxUint64) }

func (l *ParallelLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *ParallelLog) StoreLogs(entries []*raft.Log) error {
	err := l.store(entries)
	if err == nil {
		l.idle.appended(entries)
	}
	return err
}

func (l *ParallelLog) store(entries []*raft.Log) error {
	if err := l.Flush(); err != nil {
		return err
	}
	if !l.mayReturnEarly(entries) {
		return l.TwoStepLog.StoreLogs(entries)
	}
	reserved, err := l.Prepare(entries)
	if err != nil {
		return err
	}
	if !reserved {
		return l.StorePrepared(entries)
	}
	w := &logWrite{entries: entries, done: make(chan struct{})}
	l.write.Store(w)
	go func() {
		defer close(w.done)
		if w.err = l.StorePrepared(entries); w.err != nil {
			l.halt(fmt.Errorf("this leader has sent an entry that it cannot write (%w): this node stops; check its disk, then start it again", w.err))
			return
		}
		l.write.Store(nil)
	}()
	return nil
}

func (l *ParallelLog) GetLog(index uint64, entry *raft.Log) error {
	if w := l.write.Load(); w != nil && l.isLeader() {
		if first := w.entries[0].Index; index >= first && index-first < uint64(len(w.entries)) {
			*entry = *w.entries[index-first]
			return nil
		}
	}
	if err := l.waitForWrite(index); err != nil {
		return err
	}
	return l.TwoStepLog.GetLog(index, entry)
}

func (l *ParallelLog) LastIndex() (uint64, error) {
	if err := l.Flush(); err != nil {
		return 0, err
	}
	return l.TwoStepLog.LastIndex()
}

func (l *ParallelLog) DeleteRange(from, to uint64) error {
	if err := l.waitForWrite(to); err != nil {
		return err
	}
	return l.TwoStepLog.DeleteRange(from, to)
}

// parallelTransport withholds a follower's response from Raft until the entries are on the local
// disk (rule 2 of ParallelLog).
type parallelTransport struct {
	RaftTransport
	log *ParallelLog
}

// AppendEntries sends the request, and then waits until its entries are also on the local disk. It
// does not wait after a rejection or a heartbeat, because those cannot commit anything.
func (t parallelTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if err := t.RaftTransport.AppendEntries(id, to, args, resp); err != nil || !resp.Success || len(args.Entries) == 0 {
		return err
	}
	return t.log.waitForWrite(args.Entries[len(args.Entries)-1].Index)
}

// parallelSnapshots makes snapshots wait for a pending log write (rule 6 of ParallelLog). A deposed
// leader may receive a snapshot that invalidates its log entries. A write that finished after the
// snapshot would leave an invalid entry in the log (logstore/snapshot.go).
type parallelSnapshots struct {
	raft.SnapshotStore
	log *ParallelLog
}

func (s parallelSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, changed uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	if err := s.log.Flush(); err != nil {
		return nil, err
	}
	return s.SnapshotStore.Create(version, index, term, c, changed, trans)
}
