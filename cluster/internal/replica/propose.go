package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/fsm"
)

// Limits of the proposer's queue. When the queue is full, new records are rejected with
// ErrOverloaded.
const (
	maxQueueBytes = 16 << 20
	maxQueueCount = 16384
	// maxInflightEntries is how many log entries Raft may be committing at once. A limit of 2 gives
	// more throughput on an idle machine. A limit of 1 is faster on a busy machine, because each
	// entry then batches more records (docs/reference/benchmarks.md).
	maxInflightEntries = 1
)

// applier is the part of raft.Raft that the proposer needs.
type applier interface {
	ApplyLog(raft.Log, time.Duration) raft.ApplyFuture
}

// Proposer implements group commit. While Raft commits one entry, new records are queued, and the
// next entry contains them all.
//
// The proposer has three states:
//
//	closed   this node does not lead, or its clock is wrong: records are rejected
//	holding  this node leads, but is still catching up or checking its clock: records are queued
//	open     records are proposed
//
// During a leadership transfer the proposer also drains: it proposes nothing, and queues records
// until the transfer has succeeded or failed.
//
// Each proposal completes exactly once: with its result from the state machine, with an error that
// means nothing was proposed, or with *UnknownOutcomeError.
type Proposer struct {
	raft   applier
	now    func() int64 // local clock, Unix milliseconds
	leader func() LeaderInfo
	// leads reports whether this node is the Raft leader. Its result changes as soon as leadership
	// changes, which is before Hold or CloseWith is called.
	leads func() bool

	wake    chan struct{} // capacity 1; signals that there may be records to propose
	slots   chan struct{} // semaphore for the entries in flight
	stop    chan struct{}
	wg      sync.WaitGroup
	pool    sync.Pool
	metrics *proposerMetrics

	mu        sync.Mutex
	state     proposerState
	closeErr  error // why the proposer is closed
	queue     []*proposal
	bytes     int
	inflight  map[*inflightEntry]struct{}
	completed uint64 // number of entries that have committed or failed
	last      int64  // cluster time of the newest entry proposed
	// jump asks the leader to compare its clock with the voters' clocks. It is called at most once
	// after each call to OpenAt.
	jump    func()
	stopped bool // whether Shutdown was called

	// stepped reports whether the local clock has jumped forward since the voters last confirmed
	// it. It may be nil.
	stepped func(now int64) bool

	draining    bool
	steppedDown bool          // leadership was lost during a Drain, so Resume must reject the queued records
	entryDone   chan struct{} // closed when an entry completes; nil unless Drain is waiting
}

type proposerState uint8

const (
	proposerClosed proposerState = iota
	proposerHolding
	proposerOpen
)

// proposal is a record awaiting its result. The proposer owns a proposal from the call to enqueue
// until its `done` channel is signaled. A proposal whose caller stops waiting must not be returned
// to the pool.
type proposal struct {
	record []byte
	since  time.Time     // time at which the record was queued
	done   chan struct{} // signaled when result and err are set; capacity 1
	result fsm.Result
	err    error
}

// inflightEntry is an entry that Raft is committing.
type inflightEntry struct {
	metrics *proposerMetrics
	batch   []*proposal
	// records holds the encoded records of the batch. They are stored separately, because callers
	// may reuse the proposals after Shutdown.
	records [][]byte
	once    sync.Once
}

func NewProposer(
	r applier, now func() int64, leader func() LeaderInfo, leads func() bool, reg prometheus.Registerer,
) *Proposer {
	p := &Proposer{
		raft: r, now: now, leader: leader, leads: leads,
		wake: make(chan struct{}, 1), slots: make(chan struct{}, maxInflightEntries), stop: make(chan struct{}),
		inflight: make(map[*inflightEntry]struct{}),
		closeErr: ErrNotLeading,
	}
	p.metrics = newProposerMetrics(reg, p)
	p.pool.New = func() any { return &proposal{done: make(chan struct{}, 1)} }
	p.wg.Go(p.run)
	return p
}

// ErrNotLeading is passed to CloseWith when leadership is lost. Propose never returns it, and
// returns a *NotLeaderError that names the current leader instead.
var ErrNotLeading = errors.New("not leading")

func (p *Proposer) resolveError(why error) error {
	if why == ErrNotLeading {
		return &NotLeaderError{Leader: p.leader()}
	}
	return why
}

// Hold is called when this node becomes the leader. It makes the proposer queue records until
// OpenAt is called.
func (p *Proposer) Hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state, p.steppedDown = proposerHolding, false
}

// OpenAt starts proposing. The `since` argument is the current cluster time, which is the minimum
// timestamp for new entries.
//
// If the local clock gets more than fsm.MaxClockStep ahead of the last entry, the proposer goes
// back to queuing records, and calls `jump` once to request a clock check.
func (p *Proposer) OpenAt(since int64, jump func()) {
	p.mu.Lock()
	p.state, p.last, p.jump, p.steppedDown = proposerOpen, since, jump, false
	p.mu.Unlock()
	p.signal()
}

// HoldIf registers `stepped`, which detects a forward jump of the local clock. While `stepped`
// returns true, the proposer queues records and requests a clock check (see OpenAt).
func (p *Proposer) HoldIf(stepped func(now int64) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stepped = stepped
}

// ResetTime sets the earliest timestamp that the next entry may have, after cluster time was set
// back. The caller must have called Drain.
func (p *Proposer) ResetTime(to int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = to
}

// CloseWith closes the proposer, so that queued and new records fail with the error `why`. If
// leadership was lost during a leadership transfer, the records stay queued and fail only when
// Resume is called. By then, the error can name the new leader.
func (p *Proposer) CloseWith(why error) {
	p.mu.Lock()
	p.state, p.closeErr = proposerClosed, why
	p.steppedDown = p.draining && why == ErrNotLeading
	if p.steppedDown {
		p.mu.Unlock()
		return
	}
	rejected := p.queue
	p.queue, p.bytes = nil, 0
	p.mu.Unlock()
	p.reject(rejected, why)
}

// Shutdown completes all proposals and stops the proposer. Call it after Raft's Shutdown.
func (p *Proposer) Shutdown() {
	p.mu.Lock()
	if p.stopped {
		p.mu.Unlock()
		return
	}
	p.stopped = true
	p.mu.Unlock()
	p.CloseWith(ErrShutdown)
	close(p.stop)
	p.mu.Lock()
	flights := slices.Collect(maps.Keys(p.inflight))
	p.mu.Unlock()
	for _, f := range flights {
		f.fail(&UnknownOutcomeError{Err: ErrShutdown})
	}
	p.wg.Wait()
}

func (p *Proposer) signal() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Propose commits one encoded record, and returns its result. If the `enqueued` callback is not
// nil, it is called as soon as the record is in the queue. Records commit in queue order.
func (p *Proposer) Propose(ctx context.Context, record []byte, enqueued func()) (fsm.Result, error) {
	if len(record) > fsm.MaxRecord {
		return fsm.Result{}, ErrTooLarge
	}
	if err := ctx.Err(); err != nil {
		return fsm.Result{}, fmt.Errorf("nothing was proposed: %w", err)
	}
	it := p.pool.Get().(*proposal)
	it.record, it.since = record, time.Now()
	if err := p.enqueue(it); err != nil {
		p.recycle(it)
		return fsm.Result{}, err
	}
	if enqueued != nil {
		enqueued()
	}
	select {
	case <-it.done:
		result, err := it.result, it.err
		p.recycle(it)
		return result, err
	case <-ctx.Done():
	}
	if p.withdraw(it) {
		p.recycle(it)
		return fsm.Result{}, fmt.Errorf("nothing was proposed: %w", ctx.Err())
	}
	select {
	case <-it.done: // the proposal completed in the meantime
		result, err := it.result, it.err
		p.recycle(it)
		return result, err
	default:
		return fsm.Result{}, &UnknownOutcomeError{Err: ctx.Err()}
	}
}

func (p *Proposer) recycle(it *proposal) {
	it.record, it.result, it.err = nil, fsm.Result{}, nil
	p.pool.Put(it)
}

func (p *Proposer) enqueue(it *proposal) error {
	p.mu.Lock()
	if p.state == proposerClosed && !p.queuesWhileClosed() {
		why := p.closeErr
		p.mu.Unlock()
		p.metrics.rejected.Inc()
		return p.resolveError(why)
	}
	if len(p.queue) >= maxQueueCount || p.bytes+len(it.record) > maxQueueBytes {
		p.mu.Unlock()
		p.metrics.overloaded.Inc()
		return ErrOverloaded
	}
	p.queue = append(p.queue, it)
	p.bytes += len(it.record)
	wake := len(p.queue) == 1
	p.mu.Unlock()
	if wake {
		p.signal()
	}
	return nil
}

// queuesWhileClosed reports whether a closed proposer should queue records instead of rejecting
// them. That is the case during a leadership transfer, and from winning an election until Hold is
// called. The caller must hold p.mu.
func (p *Proposer) queuesWhileClosed() bool {
	return !p.stopped && p.closeErr == ErrNotLeading && (p.steppedDown || p.leads())
}

// Drain stops proposing and waits for the entries in flight. Records are queued until the caller
// calls Resume.
func (p *Proposer) Drain(ctx context.Context) error {
	p.mu.Lock()
	p.draining = true
	for len(p.inflight) > 0 && !p.stopped {
		if p.entryDone == nil {
			p.entryDone = make(chan struct{})
		}
		landed := p.entryDone
		p.mu.Unlock()
		select {
		case <-landed:
		case <-p.stop:
		case <-ctx.Done():
			return ctx.Err()
		}
		p.mu.Lock()
	}
	p.mu.Unlock()
	return nil
}

// Resume ends a drain. The queued records are proposed, or rejected if this node no longer leads.
func (p *Proposer) Resume() {
	p.mu.Lock()
	p.draining = false
	var rejected []*proposal
	if p.steppedDown && !p.leads() {
		rejected = p.queue
		p.queue, p.bytes = nil, 0
	}
	why := p.closeErr
	p.steppedDown = false
	p.mu.Unlock()
	p.reject(rejected, why)
	p.signal()
}

func (p *Proposer) reject(rejected []*proposal, why error) {
	if len(rejected) == 0 {
		return
	}
	p.metrics.rejected.Add(float64(len(rejected)))
	err := p.resolveError(why)
	for _, it := range rejected {
		it.err = err
		it.done <- struct{}{}
	}
}

// withdraw removes a record from the queue. It returns false if the record was proposed already.
func (p *Proposer) withdraw(it *proposal) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, other := range p.queue {
		if other == it {
			p.queue = append(p.queue[:i:i], p.queue[i+1:]...)
			p.bytes -= len(it.record)
			return true
		}
	}
	return false
}

func (p *Proposer) run() {
	for {
		select {
		case <-p.wake:
		case <-p.stop:
			return
		}
		for {
			select {
			case p.slots <- struct{}{}:
			case <-p.stop:
				return
			}
			runtime.Gosched() // yield, so that other goroutines can add their records to this batch
			f, at := p.nextBatch()
			if f == nil {
				<-p.slots
				break
			}
			p.send(f, at)
		}
	}
}

// nextBatch takes the next entry's records from the queue: at least one, and up to fsm.MaxEntry
// bytes. It returns nil if there is nothing to propose.
func (p *Proposer) nextBatch() (*inflightEntry, int64) {
	p.mu.Lock()
	if p.state != proposerOpen || p.draining || len(p.queue) == 0 {
		p.mu.Unlock()
		return nil, 0
	}
	now := p.now()
	at := max(p.last, now)
	if p.last != 0 && at-p.last > fsm.MaxClockStep.Milliseconds() || p.stepped != nil && p.stepped(now) {
		// The process was suspended, or the clock jumped forward. Queue records until a majority of
		// the voters confirms the clock.
		p.state = proposerHolding
		jump := p.jump
		p.mu.Unlock()
		if jump != nil {
			jump()
		}
		return nil, 0
	}
	n, size := 0, 0
	for n < min(len(p.queue), fsm.MaxRecords) {
		size += len(p.queue[n].record) + 8
		if n > 0 && size > fsm.MaxEntry {
			break
		}
		n++
	}
	f := &inflightEntry{metrics: p.metrics, batch: make([]*proposal, n), records: make([][]byte, n)}
	copy(f.batch, p.queue)
	for i, it := range f.batch {
		f.records[i] = it.record
		p.bytes -= len(it.record)
	}
	left := copy(p.queue, p.queue[n:])
	clear(p.queue[left:])
	p.queue = p.queue[:left]
	p.last = at
	p.inflight[f] = struct{}{}
	p.mu.Unlock()
	return f, at
}

// send passes an entry to Raft.
func (p *Proposer) send(f *inflightEntry, at int64) {
	data, err := encodeEntry(fsm.Entry{Time: at, Records: f.records})
	if err != nil {
		p.releaseSlot(f)
		f.fail(err)
		return
	}
	p.metrics.entryRecords.Observe(float64(len(f.records)))
	p.metrics.entryBytes.Observe(float64(len(data)))
	// ApplyLog needs no timeout: Raft either accepts the entry or returns ErrRaftShutdown. Call it
	// before starting the goroutine, because entries must reach Raft in order.
	future := p.raft.ApplyLog(raft.Log{Data: data}, 0)
	go p.await(f, future)
}

// await waits until an entry is applied, and completes the entry's proposals. If Raft shuts down
// between committing and applying the entry, await blocks forever, and Proposer.Shutdown completes
// the proposals instead.
func (p *Proposer) await(f *inflightEntry, future raft.ApplyFuture) {
	err := future.Error()
	p.releaseSlot(f)
	if err != nil {
		f.fail(proposalError(err, p.leader))
		return
	}
	f.finish(future.Response())
}

// releaseSlot marks an entry as no longer in flight, so that the next entry can be sent.
func (p *Proposer) releaseSlot(f *inflightEntry) {
	p.mu.Lock()
	delete(p.inflight, f)
	p.completed++
	if p.entryDone != nil {
		close(p.entryDone)
		p.entryDone = nil
	}
	p.mu.Unlock()
	<-p.slots
}

func (f *inflightEntry) fail(err error) {
	f.once.Do(func() {
		if _, unknown := errors.AsType[*UnknownOutcomeError](err); unknown {
			f.metrics.unknown.Add(float64(len(f.batch)))
		} else {
			f.metrics.rejected.Add(float64(len(f.batch)))
		}
		for _, it := range f.batch {
			it.err = err
			it.done <- struct{}{}
		}
	})
}

// finish passes the state machine's result for each record to the waiting proposal.
func (f *inflightEntry) finish(response any) {
	results, ok := response.([]fsm.Result)
	if !ok || len(results) != len(f.batch) {
		err, isErr := response.(error)
		if !isErr {
			err = fmt.Errorf("apply returned %T for %d records", response, len(f.batch))
		}
		f.fail(&UnknownOutcomeError{Err: err})
		return
	}
	f.once.Do(func() {
		f.metrics.committed.Add(float64(len(f.batch)))
		now := time.Now() // read the clock once per entry, not per record, to save CPU
		for i, it := range f.batch {
			f.metrics.commitDuration.Observe(now.Sub(it.since).Seconds())
			it.result = results[i]
			it.done <- struct{}{}
		}
	})
}

// ProposeDirect commits one record in its own log entry with the given cluster time, bypassing the
// queue. Normal proposing must be paused, either in the holding state (see Hold) or by Drain.
func (p *Proposer) ProposeDirect(ctx context.Context, record []byte, at int64) (fsm.Result, error) {
	data, err := encodeEntry(fsm.Entry{Time: at, Records: [][]byte{record}})
	if err != nil {
		return fsm.Result{}, err
	}
	it := &proposal{record: record, since: time.Now(), done: make(chan struct{}, 1)}
	f := &inflightEntry{metrics: p.metrics, batch: []*proposal{it}}
	future := p.raft.ApplyLog(raft.Log{Data: data}, 0)
	go func() {
		if err := future.Error(); err != nil {
			f.fail(proposalError(err, p.leader))
			return
		}
		f.finish(future.Response())
	}()
	select {
	case <-it.done:
		return it.result, it.err
	case <-ctx.Done():
		return fsm.Result{}, &UnknownOutcomeError{Err: ctx.Err()}
	case <-p.stop:
		return fsm.Result{}, &UnknownOutcomeError{Err: ErrShutdown}
	}
}

// EncodeRecord encodes a command. It checks that the result can be decoded, so that an undecodable
// record never gets into the log.
func EncodeRecord(cmd fsm.Command) ([]byte, error) {
	record := fsm.EncodeCommand(cmd)
	if len(record) > fsm.MaxRecord {
		return nil, ErrTooLarge
	}
	if _, err := fsm.DecodeCommand(record); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCommand, err)
	}
	return record, nil
}

// encodeEntry encodes a log entry, and verifies that the result can be decoded.
func encodeEntry(entry fsm.Entry) ([]byte, error) {
	data := fsm.EncodeEntry(entry)
	back, err := fsm.DecodeEntry(data)
	if err != nil || len(back.Records) != len(entry.Records) || back.Time != entry.Time {
		return nil, fmt.Errorf("%w: %w", ErrCommand, err)
	}
	return data, nil
}

// Accepting reports whether the proposer is open and not draining.
func (p *Proposer) Accepting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state == proposerOpen && !p.draining
}
