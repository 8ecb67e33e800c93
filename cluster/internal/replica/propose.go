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

// Limits of the queue. When it is full, more records are refused at once.
const (
	maxQueueBytes = 16 << 20
	maxQueueCount = 16384
	// maxInflightEntries is how many entries Raft commits at the same time. With two, an idle machine commits more records. A busy
	// machine is faster with one, because the entries are larger then (docs/bench.md).
	maxInflightEntries = 1
)

// applier is the part of raft.Raft that the proposer needs.
type applier interface {
	ApplyLog(raft.Log, time.Duration) raft.ApplyFuture
}

// Proposer commits records in groups. While Raft commits one entry, new records queue up, and the next entry takes them all.
//
// The proposer has three states:
//
//	closed   this node does not lead, or its clock is wrong: records are refused
//	holding  this node leads, but has not applied all earlier entries, or not checked its clock: records queue up
//	open     records are proposed
//
// While the node hands its leadership over, the proposer also drains: it proposes nothing, and records queue up until the
// hand-over has succeeded or failed.
//
// One goroutine makes the entries. Another one for each entry waits until it is committed, and answers its records. Each record
// is answered exactly once: with the result of Apply on this node, with an error that says that nothing was proposed, or with
// *UnknownOutcomeError. shutdown answers all records itself, because Raft leaves some futures unanswered when it shuts down.
type Proposer struct {
	raft   applier
	now    func() int64 // local clock, Unix milliseconds
	leader func() LeaderInfo
	leads  func() bool // whether Raft says that this node leads; known before followLeadership acts on it

	wake    chan struct{} // capacity 1: there may be records to propose
	slots   chan struct{} // capacity entriesAtOnce: entries that Raft commits now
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
	jump     func() // called when the clock is too far ahead of last, once for each openAt
	stopped  bool   // shut down

	stepped func(now int64) bool // whether the clock was set forward since a majority confirmed it; nil: nobody confirms it

	draining    bool
	steppedDown bool          // leadership ended while draining: undrain answers the queue
	entryDone   chan struct{} // closed when an entry is answered; nil while no drain waits
}

type proposerState uint8

const (
	proposerClosed proposerState = iota
	proposerHolding
	proposerOpen
)

// proposal is a record that waits for its answer. The caller owns it until it is queued, and again after done. In between the
// proposer owns it. If the caller gives up before done, the proposal is not reused.
type proposal struct {
	record []byte
	since  time.Time     // when it was queued
	done   chan struct{} // capacity 1
	result fsm.Result
	err    error
}

// inflightEntry is an entry that Raft is committing.
type inflightEntry struct {
	metrics *proposerMetrics
	batch   []*proposal
	records [][]byte // copies from batch, because a caller reuses its proposal as soon as shutdown has answered it
	once    sync.Once
}

func NewProposer(r applier, now func() int64, leader func() LeaderInfo, leads func() bool, reg prometheus.Registerer) *Proposer {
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

// ErrNotLeading stands for a *NotLeaderError. reason adds the current leader.
var ErrNotLeading = errors.New("not leading")

func (p *Proposer) resolveError(why error) error {
	if why == ErrNotLeading {
		return &NotLeaderError{Leader: p.leader()}
	}
	return why
}

// Hold begins a term. Records queue up until openAt.
func (p *Proposer) Hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state, p.steppedDown = proposerHolding, false
}

// OpenAt starts to propose. since is the cluster time of the state, from which the time of the next entry goes on. If the local
// clock is more than fsm.MaxClockStep ahead of it, the proposer holds again and calls jump once.
func (p *Proposer) OpenAt(since int64, jump func()) {
	p.mu.Lock()
	p.state, p.last, p.jump, p.steppedDown = proposerOpen, since, jump, false
	p.mu.Unlock()
	p.signal()
}

// HoldIf makes the proposer also hold, and call the jump of openAt, when stepped is true of the local clock.
func (p *Proposer) HoldIf(stepped func(now int64) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stepped = stepped
}

// ResetTime lets the next entry have an earlier cluster time. The caller must have drained the proposer.
func (p *Proposer) ResetTime(to int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = to
}

// CloseWith closes the proposer. It answers waiting and new records with why; nothing was proposed then. If leadership ends
// during a hand-over, records wait until undrain, when the new leader is known.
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

// Shutdown answers all records and ends the proposer. Call it after Raft's Shutdown.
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

// Propose commits one encoded record, and returns its result. It calls enqueued, if it is not nil, as soon as the record is in
// the queue. Records commit in the order of the queue.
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
	case <-it.done: // answered meanwhile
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

// queuesWhileClosed tells whether a closed proposer queues records nevertheless, because it will soon know what to do with them. That is
// so during a hand-over, and when Raft has won an election that followLeadership has not handled yet. followLeadership hears of
// the end of each term, so these records are always answered. mu is held.
func (p *Proposer) queuesWhileClosed() bool {
	return !p.stopped && p.closeErr == ErrNotLeading && (p.steppedDown || p.leads())
}

// Drain stops proposing, and waits until Raft has committed all entries. Records queue up until the caller calls undrain.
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

// Resume ends a drain. It proposes the waiting records, or refuses them if this node does not lead any more.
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
			runtime.Gosched() // calls that only wait for a processor join the entry
			f, at := p.nextBatch()
			if f == nil {
				<-p.slots
				break
			}
			p.send(f, at)
		}
	}
}

// nextBatch makes an entry of waiting records: of at least one, and of up to fsm.MaxEntry bytes.
func (p *Proposer) nextBatch() (*inflightEntry, int64) {
	p.mu.Lock()
	if p.state != proposerOpen || p.draining || len(p.queue) == 0 {
		p.mu.Unlock()
		return nil, 0
	}
	now := p.now()
	at := max(p.last, now)
	if p.last != 0 && at-p.last > fsm.MaxClockStep.Milliseconds() || p.stepped != nil && p.stepped(now) {
		// The process was stopped for long, or the clock was set. Hold until a majority confirms the clock.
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

// send hands an entry to Raft. land frees its slot.
func (p *Proposer) send(f *inflightEntry, at int64) {
	data, err := encodeEntry(fsm.Entry{Time: at, Records: f.records})
	if err != nil {
		p.releaseSlot(f)
		f.fail(err)
		return
	}
	p.metrics.entryRecords.Observe(float64(len(f.records)))
	p.metrics.entryBytes.Observe(float64(len(data)))
	// ApplyLog needs no timeout: Raft takes the entry, or returns ErrRaftShutdown. It is called here and not in the goroutine,
	// because entries must reach Raft in order.
	future := p.raft.ApplyLog(raft.Log{Data: data}, 0)
	go p.await(f, future)
}

// await waits for an entry and answers its records. If Raft shuts down after the commit and before Apply, it never answers.
// Then shutdown has answered the records, and this goroutine lasts as long as the process.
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
			err = fmt.Errorf("apply answered %T for %d records", response, len(f.batch))
		}
		f.fail(&UnknownOutcomeError{Err: err})
		return
	}
	f.once.Do(func() {
		f.metrics.committed.Add(float64(len(f.batch)))
		now := time.Now() // read once for the entry, because reading the clock costs as much as counting
		for i, it := range f.batch {
			f.metrics.commitDuration.Observe(now.Sub(it.since).Seconds())
			it.result = results[i]
			it.done <- struct{}{}
		}
	})
}

// ProposeDirect commits one record without the queue, in an entry with the given cluster time. Only the records that begin a term use
// it, while the proposer holds.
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

// EncodeRecord encodes a command. It also decodes the result, so that no record gets into the log that nodes cannot decode.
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

// encodeEntry encodes an entry, and checks the result in the same way.
func encodeEntry(entry fsm.Entry) ([]byte, error) {
	data := fsm.EncodeEntry(entry)
	back, err := fsm.DecodeEntry(data)
	if err != nil || len(back.Records) != len(entry.Records) || back.Time != entry.Time {
		return nil, fmt.Errorf("%w: %w", ErrCommand, err)
	}
	return data, nil
}

// Accepting tells whether the proposer proposes records now.
func (p *Proposer) Accepting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state == proposerOpen && !p.draining
}
