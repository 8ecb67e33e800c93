package replica

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/fsm"
)

// Limits of the queue. When it is full, new records are rejected with ErrOverloaded.
const (
	maxQueueBytes = 16 << 20
	maxQueueCount = 16384
	// maxInflightEntries is how many entries may be in flight in Raft at once. Two give more
	// throughput on an idle machine, but one is faster on a busy machine, because the batches are
	// larger (docs/bench.md).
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
// One goroutine builds the entries, and a goroutine per entry waits for its commit. Each proposal
// completes exactly once: with the result of Apply on this node, with an error meaning that nothing
// was proposed, or with *UnknownOutcomeError. Shutdown completes all proposals itself, because Raft
// leaves some futures unresolved when it shuts down.
type Proposer struct {
	raft   applier
	now    func() int64 // local clock, Unix milliseconds
	leader func() LeaderInfo
	leads  func() bool // reports whether Raft is the leader, which changes before the node calls Hold or CloseWith

	wake    chan struct{} // capacity 1; signals that there may be records to propose
	slots   chan struct{} // semaphore for the entries in flight
	stop    chan struct{}
	wg      sync.WaitGroup
	pool    sync.Pool
	metrics *proposerMetrics

	mu       sync.Mutex
	state    proposerState
	closeErr error // why the proposer is closed
	queue    []*proposal
	bytes    int
	inflight map[*inflightEntry]struct{}
	last     int64  // cluster time of the newest entry proposed
	jump     func() // requests a clock check; called at most once per OpenAt
	stopped  bool   // whether Shutdown was called

	stepped func(now int64) bool // reports an unconfirmed forward step of the clock; may be nil

	draining    bool
	steppedDown bool          // leadership was lost while draining; Resume rejects the queue
	entryDone   chan struct{} // closed when an entry completes; nil unless Drain is waiting
}

type proposerState uint8

const (
	proposerClosed proposerState = iota
	proposerHolding
	proposerOpen
)

// proposal is a record awaiting its result. The proposer owns it from enqueue until done is
// signaled, and the caller before and after. A proposal that the caller abandons is not reused.
type proposal struct {
	record []byte
	since  time.Time     // time at which the record was queued
	done   chan struct{} // buffered channel of capacity 1
	result fsm.Result
	err    error
}

// inflightEntry is an entry that Raft is committing.
type inflightEntry struct {
	metrics *proposerMetrics
	batch   []*proposal
	records [][]byte // records copied from batch, because callers reuse the proposals after Shutdown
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

// ErrNotLeading is the argument of CloseWith when leadership is lost. Callers of Propose get a
// *NotLeaderError with the current leader instead.
var ErrNotLeading = errors.New("not leading")

func (p *Proposer) resolveError(why error) error {
	if why == ErrNotLeading {
		return &NotLeaderError{Leader: p.leader()}
	}
	return why
}

// Hold starts a term. Records are queued until OpenAt.
func (p *Proposer) Hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state, p.steppedDown = proposerHolding, false
}

// OpenAt starts proposing. The since argument is the state's cluster time, which is the lower bound
// for the next entry. Whenever the local clock is more than fsm.MaxClockStep ahead of the last
// entry, the proposer holds records again and calls the jump function once.
func (p *Proposer) OpenAt(since int64, jump func()) {
	p.mu.Lock()
	p.state, p.last, p.jump, p.steppedDown = proposerOpen, since, jump, false
	p.mu.Unlock()
	p.signal()
}

// HoldIf registers a second condition for holding records. Whenever the stepped function returns
// true for the local time, the proposer holds and calls the jump function that was passed to
// OpenAt.
func (p *Proposer) HoldIf(stepped func(now int64) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stepped = stepped
}

// ResetTime lowers the bound for the next entry's cluster time. The caller must have drained the
// proposer.
func (p *Proposer) ResetTime(to int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = to
}

// CloseWith closes the proposer. Queued and new records fail with the given error, without being
// proposed. If leadership is lost during a transfer, records instead wait for Resume, when the new
// leader is known.
func (p *Proposer) CloseWith(why error) {
	p.mu.Lock()
	p.state, p.closeErr = proposerClosed, why
	p.steppedDown = p.draining && why == ErrNotLeading
	if p.steppedDown {
		p.mu.Unlock()
		return
	}
	refused := p.queue
	p.queue, p.bytes = nil, 0
	p.mu.Unlock()
	p.reject(refused, why)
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
	flights := make([]*inflightEntry, 0, len(p.inflight))
	for f := range p.inflight {
		flights = append(flights, f)
	}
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

// Propose commits one encoded record, and returns its result. It calls enqueued, if it is not nil,
// as soon as the record is in the queue. Records commit in the order of the queue.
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

// queuesWhileClosed reports whether a closed proposer should still queue records: during a
// leadership transfer, and between winning an election and Hold. The node calls CloseWith at the
// end of every term, so these records always complete. The caller holds mu.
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
	var refused []*proposal
	if p.steppedDown && !p.leads() {
		refused = p.queue
		p.queue, p.bytes = nil, 0
	}
	why := p.closeErr
	p.steppedDown = false
	p.mu.Unlock()
	p.reject(refused, why)
	p.signal()
}

func (p *Proposer) reject(refused []*proposal, why error) {
	if len(refused) == 0 {
		return
	}
	p.metrics.rejected.Add(float64(len(refused)))
	err := p.resolveError(why)
	for _, it := range refused {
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
			runtime.Gosched() // lets runnable callers enqueue their records for this entry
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
		// The process was suspended, or the clock stepped. Hold until a majority confirms the
		// clock.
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
	// ApplyLog needs no timeout: Raft takes the entry, or returns ErrRaftShutdown. It is called
	// here and not in the goroutine, because entries must reach Raft in order.
	future := p.raft.ApplyLog(raft.Log{Data: data}, 0)
	go p.await(f, future)
}

// await waits for an entry and completes its proposals. If Raft shuts down between the commit and
// Apply, the future never resolves. Shutdown then completes the proposals, and this goroutine
// leaks.
func (p *Proposer) await(f *inflightEntry, future raft.ApplyFuture) {
	err := future.Error()
	p.releaseSlot(f)
	if err != nil {
		f.fail(proposalError(err, p.leader))
		return
	}
	f.finish(future.Response())
}

// releaseSlot frees the slot of an entry.
func (p *Proposer) releaseSlot(f *inflightEntry) {
	p.mu.Lock()
	delete(p.inflight, f)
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

// finish gives each record its result from Apply.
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
		now := time.Now() // read the clock once per entry: it costs as much as a histogram observation
		for i, it := range f.batch {
			f.metrics.commitDuration.Observe(now.Sub(it.since).Seconds())
			it.result = results[i]
			it.done <- struct{}{}
		}
	})
}

// ProposeDirect commits one record in its own entry with the given cluster time, bypassing the
// queue. The proposer must be holding or drained.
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

// EncodeRecord encodes a command. It also decodes the result, so that no record gets into the log
// that nodes cannot decode.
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
