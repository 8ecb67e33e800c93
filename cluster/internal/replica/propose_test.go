package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
)

// fakeRaft completes entries as a test directs, because the real Raft cannot be made to fail at a
// chosen point.
type fakeRaft struct {
	mu      sync.Mutex
	entries []fsm.Entry
	took    chan *fakeFuture
}

type fakeFuture struct {
	entry    fsm.Entry
	response chan error
	once     sync.Once
	err      error
}

func newFakeRaft() *fakeRaft { return &fakeRaft{took: make(chan *fakeFuture, 1024)} }

func (r *fakeRaft) ApplyLog(l raft.Log, _ time.Duration) raft.ApplyFuture {
	entry, err := fsm.DecodeEntry(l.Data)
	if err != nil {
		panic(err)
	}
	r.mu.Lock()
	r.entries = append(r.entries, entry)
	r.mu.Unlock()
	f := &fakeFuture{entry: entry, response: make(chan error, 1)}
	r.took <- f
	return f
}

func (f *fakeFuture) Error() error {
	f.once.Do(func() { f.err = <-f.response })
	return f.err
}

func (f *fakeFuture) Response() any {
	results := make([]fsm.Result, len(f.entry.Records))
	for i, r := range f.entry.Records {
		cmd, err := fsm.DecodeCommand(r)
		if err != nil {
			panic(err)
		}
		results[i] = fsm.Result{Code: fsm.CodeOK, Changed: cmd.Audits[0].Action, Time: f.entry.Time}
	}
	return results
}

func (f *fakeFuture) Index() uint64 { return 1 }

func noLeader() bool { return false }

func testProposer(t *testing.T) (*Proposer, *fakeRaft) {
	r := newFakeRaft()
	p := NewProposer(r, func() int64 {
		return 1000
	}, func() LeaderInfo { return LeaderInfo{ID: "n9"} }, noLeader, nil)
	t.Cleanup(p.Shutdown)
	return p, r
}

func auditOf(action string) fsm.Command {
	return fsm.Command{Principal: "user/test", Audits: []fsm.Audit{{Action: action, Decision: fsm.Allowed}}}
}

func mustEncode(t *testing.T, cmd fsm.Command) []byte {
	t.Helper()
	b, err := EncodeRecord(cmd)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

type response struct {
	result fsm.Result
	err    error
}

func (p *Proposer) proposeAsync(t *testing.T, ctx context.Context, action string) <-chan response {
	t.Helper()
	record := mustEncode(t, auditOf(action))
	out := make(chan response, 1)
	placed := make(chan struct{})
	go func() {
		result, err := p.Propose(ctx, record, func() { close(placed) })
		out <- response{result, err}
	}()
	<-placed
	return out
}

// For each possible outcome of a log entry, the caller gets the right result. In the case
// "persisted", the write of the entry failed, but the entry is in the log anyway. That case must
// never be reported as a definite failure.
func TestProposalOutcomes(t *testing.T) {
	for name, c := range map[string]struct {
		err     error
		unknown bool
		definit bool
	}{
		"committed":                 {nil, false, false},
		"not the leader":            {raft.ErrNotLeader, false, true},
		"transfer":                  {raft.ErrLeadershipTransferInProgress, false, true},
		"not enqueued":              {raft.ErrEnqueueTimeout, false, true},
		"lost while committing":     {raft.ErrLeadershipLost, true, false},
		"shut down":                 {raft.ErrRaftShutdown, true, false},
		"aborted by a restore":      {raft.ErrAbortedByRestore, true, false},
		"log store failed":          {errors.New("no space left on device"), true, false},
		"failed, but was persisted": {fmt.Errorf("sync: %w", context.DeadlineExceeded), true, false},
	} {
		t.Run(name, func(t *testing.T) {
			p, r := testProposer(t)
			p.OpenAt(1, nil)
			first, second := p.proposeAsync(t, t.Context(), "a"), p.proposeAsync(t, t.Context(), "b")
			for served := 0; served < 2; {
				f := <-r.took
				served += len(f.entry.Records)
				f.response <- c.err
			}
			for want, got := range map[string]response{"a": <-first, "b": <-second} {
				var unknown *UnknownOutcomeError
				var not *NotLeaderError
				if errors.As(got.err, &unknown) != c.unknown || errors.As(got.err, &not) != c.definit ||
					(got.err == nil) != (c.err == nil) {
					t.Errorf("%s: %v", want, got.err)
				}
				if c.err == nil && got.result.Changed != want {
					t.Errorf("%s got the result of %s", want, got.result.Changed)
				}
			}
		})
	}
}

// Records that arrive while an entry is being committed share the next entry.
func TestGroupCommit(t *testing.T) {
	p, r := testProposer(t)
	p.OpenAt(1, nil)
	var waiting []<-chan response
	var flights []*fakeFuture
	for i := range maxInflightEntries {
		waiting = append(waiting, p.proposeAsync(t, t.Context(), fmt.Sprint(i)))
		flights = append(flights, <-r.took)
	}
	for i := range 100 {
		waiting = append(waiting, p.proposeAsync(t, t.Context(), fmt.Sprint(maxInflightEntries+i)))
	}
	select {
	case <-r.took:
		t.Fatal("one entry more than may be in flight")
	default:
	}
	flights[0].response <- nil
	group := <-r.took
	if got := len(group.entry.Records); got != 100 {
		t.Fatalf("the next entry holds %d records, want all 100", got)
	}
	for _, f := range append(flights[1:], group) {
		f.response <- nil
	}
	for i, w := range waiting {
		if a := <-w; a.err != nil || a.result.Changed != fmt.Sprint(i) {
			t.Fatalf("record %d: %+v", i, a)
		}
	}
}

// A new leader queues records, and proposes none until its proposer is opened. If it loses
// leadership before then, the callers learn that nothing was proposed.
func TestHolding(t *testing.T) {
	p, r := testProposer(t)
	p.Hold()
	w := p.proposeAsync(t, t.Context(), "a")
	p.CloseWith(ErrNotLeading)
	var not *NotLeaderError
	if a := <-w; !errors.As(a.err, &not) || not.Leader.ID != "n9" {
		t.Fatalf("answer %+v, want NotLeader with a hint", a)
	}
	if _, err := p.Propose(t.Context(), mustEncode(t, auditOf("b")), nil); !errors.As(err, &not) {
		t.Fatalf("closed: %v", err)
	}
	p.Hold()
	w = p.proposeAsync(t, t.Context(), "c")
	p.OpenAt(1, nil)
	(<-r.took).response <- nil
	if a := <-w; a.err != nil {
		t.Fatal(a.err)
	}
}

// If a caller gives up while its record is still queued, nothing is proposed. If it gives up later,
// the outcome is unknown.
func TestGiveUp(t *testing.T) {
	p, r := testProposer(t)
	p.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	w := p.proposeAsync(t, ctx, "waiting")
	cancel()
	var unknown *UnknownOutcomeError
	if a := <-w; errors.As(a.err, &unknown) || !errors.Is(a.err, context.Canceled) {
		t.Fatalf("withdrawn: %v", a.err)
	}
	p.OpenAt(1, nil)
	ctx, cancel = context.WithCancel(t.Context())
	w = p.proposeAsync(t, ctx, "flying")
	f := <-r.took
	cancel()
	if a := <-w; !errors.As(a.err, &unknown) {
		t.Fatalf("in flight: %v", a.err)
	}
	f.response <- nil
	if len(r.entries) != 1 || len(r.entries[0].Records) != 1 {
		t.Fatalf("entries %+v: the withdrawn record was proposed", r.entries)
	}
}

// Shutdown completes all proposals, although Raft never resolves some of their futures.
func TestShutdownCompletesProposals(t *testing.T) {
	p, r := testProposer(t)
	p.OpenAt(1, nil)
	var flying, waiting []<-chan response
	for range maxInflightEntries {
		flying = append(flying, p.proposeAsync(t, t.Context(), "flying"))
		<-r.took
	}
	for range 10 {
		waiting = append(waiting, p.proposeAsync(t, t.Context(), "waiting"))
	}
	p.Shutdown()
	var unknown *UnknownOutcomeError
	for _, w := range flying {
		if a := <-w; !errors.As(a.err, &unknown) {
			t.Errorf("in flight: %v", a.err)
		}
	}
	for _, w := range waiting {
		if a := <-w; !errors.Is(a.err, ErrShutdown) || errors.As(a.err, &unknown) {
			t.Errorf("waiting: %v", a.err)
		}
	}
	if _, err := p.Propose(t.Context(), mustEncode(t, auditOf("late")), nil); !errors.Is(err, ErrShutdown) {
		t.Errorf("late: %v", err)
	}
}

func TestProposerLimits(t *testing.T) {
	p, r := testProposer(t)
	if _, err := p.Propose(t.Context(), make([]byte, fsm.MaxRecord+1), nil); !errors.Is(err, ErrTooLarge) {
		t.Errorf("too large: %v", err)
	}
	p.Hold()
	big := auditOf("big")
	big.Audits[0].Private = make([]byte, 200<<10)
	record := mustEncode(t, big)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	overloaded := 0
	for n := 0; overloaded == 0 && n < 1000; n++ {
		placed := make(chan error, 1)
		wg.Go(func() {
			_, err := p.Propose(ctx, record, func() { placed <- nil })
			select {
			case placed <- err:
			default:
			}
		})
		if err := <-placed; errors.Is(err, ErrOverloaded) {
			overloaded++
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if overloaded == 0 {
		t.Error("the queue has no bound")
	}
	p.OpenAt(1, nil)
	f := <-r.took
	if n := len(f.entry.Records); n != 1 {
		t.Errorf("%d records of 200 KiB in one entry", n)
	}
	cancel()
	p.Shutdown()
	wg.Wait()
}

// A leader had a wrong clock in an earlier term. The timestamps that it proposed then do not affect
// the entries of its next term.
func TestEntryTimeOfAnEarlierTerm(t *testing.T) {
	r := newFakeRaft()
	now := int64(1_000_000)
	p := NewProposer(r, func() int64 { return now }, func() LeaderInfo { return LeaderInfo{} }, noLeader, nil)
	defer p.Shutdown()
	p.OpenAt(900_000, nil)
	w := p.proposeAsync(t, t.Context(), "ahead")
	(<-r.took).response <- raft.ErrLeadershipLost
	<-w
	p.CloseWith(ErrNotLeading)
	now = 901_000
	p.Hold()
	p.OpenAt(900_000, nil)
	w = p.proposeAsync(t, t.Context(), "right")
	f := <-r.took
	f.response <- nil
	<-w
	if f.entry.Time != now {
		t.Errorf("entry time %d, want %d", f.entry.Time, now)
	}
}

// The cluster time of entries never decreases, and advances by a large step only after a confirmed
// clock jump.
func TestEntryTime(t *testing.T) {
	r := newFakeRaft()
	now := int64(1000)
	var mu sync.Mutex
	p := NewProposer(r, func() int64 {
		mu.Lock()
		defer mu.Unlock()
		return now
	}, func() LeaderInfo { return LeaderInfo{} }, noLeader, nil)
	defer p.Shutdown()
	jumped := make(chan struct{}, 1)
	p.OpenAt(900, func() { jumped <- struct{}{} })
	var times []int64
	for _, at := range []int64{1000, 500, 1500, 1499} {
		mu.Lock()
		now = at
		mu.Unlock()
		w := p.proposeAsync(t, t.Context(), "x")
		f := <-r.took
		times = append(times, f.entry.Time)
		f.response <- nil
		<-w
	}
	if want := []int64{1000, 1000, 1500, 1500}; !slices.Equal(times, want) {
		t.Errorf("times %v, want %v", times, want)
	}
	mu.Lock()
	now = 1500 + fsm.MaxClockStep.Milliseconds() + 1
	mu.Unlock()
	w := p.proposeAsync(t, t.Context(), "late")
	<-jumped
	select {
	case f := <-r.took:
		t.Fatalf("proposed at %d without a jump", f.entry.Time)
	default:
	}
	p.OpenAt(now, nil)
	f := <-r.took
	f.response <- nil
	if a := <-w; a.err != nil || a.result.Time != now {
		t.Fatalf("after the jump: %+v", a)
	}
}

// Raft reports that this node is the leader shortly before the node calls Proposer.Hold. Records
// that arrive in between are queued, and their callers always get a result.
func TestRecordsBeforeATermIsHandled(t *testing.T) {
	r := newFakeRaft()
	var leads atomic.Bool
	p := NewProposer(r, func() int64 {
		return 1000
	}, func() LeaderInfo { return LeaderInfo{ID: "n9"} }, leads.Load, nil)
	t.Cleanup(p.Shutdown)
	leads.Store(true)
	waits := p.proposeAsync(t, t.Context(), "early")
	p.Hold()
	p.OpenAt(0, nil)
	f := <-r.took
	f.response <- nil
	if got := <-waits; got.err != nil {
		t.Errorf("a term that began: %v", got.err)
	}
	p.CloseWith(ErrNotLeading)
	waits = p.proposeAsync(t, t.Context(), "early")
	leads.Store(false)
	p.CloseWith(ErrNotLeading) // leadership is lost again immediately
	var moved *NotLeaderError
	if got := <-waits; !errors.As(got.err, &moved) || moved.Leader.ID != "n9" {
		t.Errorf("a term that did not begin: %v", got.err)
	}
}
