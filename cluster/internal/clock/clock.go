// Package clock protects cluster time (the timestamp of the Raft log entries) from a wrong system
// clock. The leader proposes records only while a majority of the voters confirms that its clock is
// right. To move cluster time by a large step, the leader needs signed clock readings from a
// majority.
package clock

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/fsm"
)

// A leader compares its clock with the other voters' clocks at the start of its term, every
// CheckInterval, and whenever its clock jumps forward. Without this check, a single wrong clock
// could irreversibly expire every token and lease.
const (
	MaxSkew       = 2 * time.Second
	CheckInterval = 10 * time.Second
	ReadTimeout   = 2 * time.Second // timeout for collecting the voters' clock readings
	tickInterval  = time.Minute     // how often an idle cluster advances cluster time, so that tokens and leases expire
)

const (
	// signTimeout is how long a voter's seal can take to sign a reading. It is the longest default
	// timeout of a seal (that of the TPM).
	signTimeout = 30 * time.Second
	// correctTimeout limits the collection of signed readings for CorrectTime, in which the leader
	// signs first and the other voters after it. It is short, because all other records are blocked
	// meanwhile.
	correctTimeout = 12 * time.Second
)

// Monitor reads this node's clock, and compares it with those of the other voters.
type Monitor struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store

	// Sign signs a message with this node's identity key. Fetch gets a clock reading from another
	// node by calling Monitor.Read on that node.
	Sign  func(ctx context.Context, message []byte) ([]byte, error)
	Fetch func(ctx context.Context, id string, state []byte) (fsm.ClockReading, error)
	began time.Time // reference point for monotonic time

	offset atomic.Int64 // the value that the Offset method returns, in milliseconds
	// confirmed holds the value of wallOffset from the last time that a majority of the voters
	// agreed with this node's clock.
	confirmed atomic.Int64
}

// NewMonitor returns the clock monitor of a replica.
func NewMonitor(r *replica.Replica) *Monitor {
	return &Monitor{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store,
		began: time.Now(),
		Sign: func(ctx context.Context, message []byte) ([]byte, error) {
			return identity.Sign(r.Signer.WithContext(ctx), message)
		},
		Fetch: func(ctx context.Context, id string, state []byte) (fsm.ClockReading, error) {
			reply, err := r.Peers.Client(id).Clock(ctx, &peerpb.ClockRequest{State: state})
			if err != nil {
				return fsm.ClockReading{}, replica.FromStatusError(err)
			}
			return fsm.ClockReading{Node: id, Time: reply.Time, Signature: reply.Signature}, nil
		},
	}
}

// Offset returns the median offset of the voters' clocks from the local clock at the last
// comparison that read a majority of the clocks.
func (mon *Monitor) Offset() time.Duration {
	return time.Duration(mon.offset.Load()) * time.Millisecond
}

// RunOffsetLoop repeats the comparison on a former leader while its Offset is large, so that Offset
// shows when the clock has been corrected. It returns when the node closes.
func (mon *Monitor) RunOffsetLoop() {
	for range replica.Every(mon.replica.Ctx, time.Second) {
		if mon.Offset().Abs() > MaxSkew/4 && !mon.replica.IsLeader() {
			_, _ = mon.Compare(mon.replica.Ctx, nil) // a failure leaves Offset unchanged
		}
	}
}

// wallOffset returns the difference in milliseconds between the given wall clock time and the
// monotonic clock. The difference changes only when the clock is set or the machine is suspended.
func (mon *Monitor) wallOffset(now int64) int64 { return now - time.Since(mon.began).Milliseconds() }

// stepped reports whether the wall clock has jumped forward by more than MaxSkew since a majority
// last confirmed it. The argument is the current wall clock time in Unix milliseconds.
func (mon *Monitor) stepped(now int64) bool {
	return mon.wallOffset(now)-mon.confirmed.Load() > MaxSkew.Milliseconds()
}

// Read returns a reading of this node's clock. If `state` is not empty, Read is equivalent to
// ReadSigned. Otherwise the reading is unsigned, so that comparing clocks needs no HSM. That is
// safe because an unsigned reading never enters the Raft log, and the connection to the caller is
// authenticated.
func (mon *Monitor) Read(ctx context.Context, state []byte) (fsm.ClockReading, error) {
	if len(state) > 0 {
		return mon.ReadSigned(ctx, state)
	}
	return fsm.ClockReading{Node: mon.cfg.ID, Time: mon.cfg.Clock().UnixMilli()}, nil
}

// ReadSigned returns a reading of this node's clock that its HSM has signed.
//
// The optional `state` argument identifies a version of the replicated state (see
// fsm.Store.ClockState). ReadSigned waits up to ReadTimeout for this node to reach that version,
// and signs the version along with the time. A leader therefore cannot save readings and replay
// them later.
func (mon *Monitor) ReadSigned(ctx context.Context, state []byte) (fsm.ClockReading, error) {
	reached := func() bool { return len(state) == 0 || bytes.Equal(state, mon.store.ClockState()) }
	if !mon.replica.AwaitState(ctx, ReadTimeout, reached) {
		return fsm.ClockReading{}, fmt.Errorf("this node is at another cluster time than the leader asks for: %w",
			cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}
	cl, ok := mon.store.Cluster()
	if !ok {
		return fsm.ClockReading{}, replica.ErrNotInitialized
	}
	r := fsm.ClockReading{Node: mon.cfg.ID, Time: mon.cfg.Clock().UnixMilli()}
	var err error
	r.Signature, err = mon.Sign(ctx, r.Message(cl.ID, state))
	if err != nil {
		return fsm.ClockReading{}, fmt.Errorf("sign the clock reading: %w", err)
	}
	return r, nil
}

// Comparison is the result of one round of clock readings.
type Comparison struct {
	voters   int                // number of voters in Raft's configuration
	readings []fsm.ClockReading // readings in order of arrival, the local reading first
	offsets  map[string]int64   // each node's offset from the local clock, in milliseconds
}

// countAgreeing returns the number of clocks that are within MaxSkew of the given node's clock.
func (c Comparison) countAgreeing(node string) (n int) {
	for _, o := range c.offsets {
		if abs(o-c.offsets[node]) <= MaxSkew.Milliseconds() {
			n++
		}
	}
	return n
}

// hasMajority reports whether a majority of all voters agrees with the given node's clock.
// Unreachable voters count as disagreeing.
func (c Comparison) hasMajority(node string) bool {
	return c.countAgreeing(node) >= replica.Quorum(c.voters)
}

// Confirmed reports whether a majority agrees with the local clock.
func (c Comparison) Confirmed() bool { return c.hasMajority(c.readings[0].Node) }

// confirmedVoter returns the first voter, in order of response, whose clock agrees with a majority
// of the voters. That voter is the target for a leadership transfer. confirmedVoter returns "" if
// there is no such voter.
func (c Comparison) confirmedVoter() string {
	for _, r := range c.readings {
		if c.hasMajority(r.Node) {
			return r.Node
		}
	}
	return ""
}

// medianOffset returns the median of all offsets, including 0 for the local clock.
func (c Comparison) medianOffset() int64 {
	offsets := slices.Sorted(maps.Values(c.offsets))
	return offsets[len(offsets)/2]
}

func abs(n int64) int64 { return max(n, -n) }

// Compare reads the clocks of all voters concurrently. It returns as soon as a majority has
// confirmed the local clock, so that a dead voter does not delay a failover. Otherwise it returns
// the readings that arrive in time (see readVoter). See Read for the `state` argument.
func (mon *Monitor) Compare(ctx context.Context, state []byte) (Comparison, error) {
	// Measure the wall clock's offset before the comparison starts. If the clock jumps during the
	// comparison, the new offset is then not recorded as confirmed.
	setting := mon.wallOffset(mon.cfg.Clock().UnixMilli())
	if _, ok := mon.store.Cluster(); !ok { // an uninitialized node has no peers
		mon.confirmed.Store(setting)
		return Comparison{voters: 1, readings: []fsm.ClockReading{{}}, offsets: map[string]int64{"": 0}}, nil
	}
	own, err := mon.Read(ctx, state)
	if err != nil {
		return Comparison{}, err
	}
	voters := mon.replica.Voters()
	c := Comparison{voters: len(voters), readings: []fsm.ClockReading{own}, offsets: map[string]int64{own.Node: 0}}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type response struct {
		reading fsm.ClockReading
		offset  int64
		err     error
	}
	results := make(chan response, len(voters))
	asked := 0
	for _, id := range voters {
		m, ok := mon.store.Member(id)
		if !ok || id == mon.cfg.ID {
			continue
		}
		asked++
		go func() {
			r, offset, err := mon.readVoter(ctx, m, state, setting)
			if err != nil {
				err = fmt.Errorf("%s: %w", id, err)
			}
			results <- response{r, offset, err}
		}()
	}
	var errs []error
	for i := 0; i < asked && !c.Confirmed(); i++ {
		a := <-results
		if a.err != nil {
			errs = append(errs, a.err)
			continue
		}
		c.readings = append(c.readings, a.reading)
		c.offsets[a.reading.Node] = a.offset
	}
	if c.Confirmed() {
		mon.confirmed.Store(setting)
	}
	if len(c.readings) < replica.Quorum(c.voters) {
		return c, fmt.Errorf("%d of %d clocks could be read: %w", len(c.readings), c.voters, errors.Join(errs...))
	}
	mon.offset.Store(c.medianOffset())
	return c, nil
}

// readVoter returns a reading of another voter's clock, and that clock's offset from the local
// clock in milliseconds. `setting` is the local clock's wallOffset. If `state` is not empty, the
// reading is signed. The offset always comes from an unsigned reading, because the time that a seal
// takes to sign would distort it.
func (mon *Monitor) readVoter(
	ctx context.Context, m fsm.Member, state []byte, setting int64,
) (r fsm.ClockReading, offset int64, err error) {
	now := func() int64 { return setting + time.Since(mon.began).Milliseconds() }
	fetch := func(state []byte, timeout time.Duration) (fsm.ClockReading, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return mon.Fetch(ctx, m.ID, state)
	}
	start := now()
	if r, err = fetch(nil, ReadTimeout); err != nil {
		return r, 0, err
	}
	offset = r.Time - (start+now())/2 // assume that the reading was taken in the middle of the round trip
	if len(state) == 0 {
		return r, offset, nil
	}
	if r, err = fetch(state, ReadTimeout+signTimeout); err != nil {
		return r, 0, err
	}
	// The offset must also hold for the signed reading, which was taken between `start` and now.
	if taken, margin := r.Time-offset, MaxSkew.Milliseconds()/2; taken < start-margin || taken > now()+margin {
		return r, 0, errors.New("the clock was set between two readings")
	}
	cl, _ := mon.store.Cluster()
	return r, offset, replica.VerifySignature(m, r.Message(cl.ID, state), r.Signature)
}

// collectProof collects the signed clock readings that authorize a change of cluster time. The
// readings become invalid if another log entry changes cluster time first. collectProof returns
// replica.ErrClockSkew if no majority agrees with the local clock.
func (mon *Monitor) collectProof(ctx context.Context) (Comparison, error) {
	c, err := mon.Compare(ctx, mon.store.ClockState())
	if err == nil && !c.Confirmed() {
		err = replica.ErrClockSkew
	}
	return c, err
}

// CorrectTime sets cluster time back to the time on which a majority of the voters agrees. The
// correction is committed in a separate Raft log entry, which still has the uncorrected timestamp.
// CorrectTime returns replica.ErrClockSkew if no majority agrees with the local clock.
func (mon *Monitor) CorrectTime(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if !mon.replica.IsLeader() {
		return fsm.Result{}, &replica.NotLeaderError{Leader: mon.replica.Leader()}
	}
	defer mon.replica.Proposer.Resume()
	if err := mon.replica.Proposer.Drain(ctx); err != nil {
		return fsm.Result{}, fmt.Errorf("nothing was proposed: %w", err)
	}
	proving, cancel := context.WithTimeout(ctx, correctTimeout)
	defer cancel()
	c, err := mon.collectProof(proving)
	if err != nil {
		return fsm.Result{}, err
	}
	cmd.Body = &fsm.ClockCorrect{Readings: c.readings}
	record, err := replica.EncodeRecord(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	result, err := mon.replica.Proposer.ProposeDirect(ctx, record, mon.store.Time())
	if err == nil && result.Code == fsm.CodeOK {
		mon.replica.Proposer.ResetTime(mon.store.Time())
	}
	return result, err
}

// Task advances cluster time on the leader. It blocks proposals until a majority of the voters has
// confirmed the leader's clock. After a long outage, it collects signed clock readings from a
// majority and moves cluster time forward in one jump.
type Task struct {
	monitor  *Monitor
	proposer *replica.Proposer
	term     *replica.Term
	transfer func(to string) // attempts a leadership transfer to the given voter

	recheck chan struct{} // signals a request for a clock check; capacity 1
}

func NewTask(n *Monitor, p *replica.Proposer, t *replica.Term, transfer func(to string)) *Task {
	p.HoldIf(n.stepped)
	return &Task{monitor: n, proposer: p, term: t, transfer: transfer, recheck: make(chan struct{}, 1)}
}

// requestCheck triggers a clock check. The proposer holds all records until the check is done.
func (t *Task) requestCheck() {
	select {
	case t.recheck <- struct{}{}:
	default:
	}
}

// Open checks the local clock until a majority confirms it, and then lets the proposer accept
// records. While the clock is wrong, the leader rejects records and tries to transfer leadership.
// Open retries failures, and returns an error only if ctx is done.
func (t *Task) Open(ctx context.Context) error {
	const first, maxWait = 200 * time.Millisecond, 30 * time.Second
	rejected := first
	for {
		wait := first
		c, err := t.monitor.Compare(ctx, nil)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil:
			t.monitor.log.Info("no majority of clocks yet", "error", err)
		case !c.Confirmed():
			t.proposer.CloseWith(replica.ErrClockSkew)
			if right := c.confirmedVoter(); right != "" {
				t.monitor.log.Error("this node's clock differs from a majority's: it proposes nothing and transfers leadership", "offset_ms", c.medianOffset(), "to", right)
				t.transfer(right)
			} else {
				t.monitor.log.Error("the clocks of the voters differ and no majority shows the same time, so this leader proposes nothing: set the clocks", "offsets_ms", c.offsets)
			}
		default:
			if err := t.jump(ctx); err == nil {
				t.proposer.OpenAt(t.monitor.store.Time(), t.requestCheck)
				return nil
			} else if ctx.Err() == nil {
				t.monitor.log.Warn("cluster time was not moved on", "error", err)
				if _, ok := errors.AsType[*replica.CodeError](err); ok {
					wait, rejected = rejected, min(2*rejected, maxWait)
				}
			}
		}
		if !replica.Pause(ctx, wait) {
			return context.Cause(ctx)
		}
	}
}

// jump advances cluster time to the time on which a majority agrees, if the local clock is more
// than fsm.MaxClockStep ahead of cluster time.
func (t *Task) jump(ctx context.Context) error {
	n := t.monitor
	last := n.store.Time()
	if !n.replica.Initialized() || n.cfg.Clock().UnixMilli()-last <= fsm.MaxClockStep.Milliseconds() {
		return nil
	}
	c, err := n.collectProof(ctx)
	if err != nil {
		return err
	}
	to, _ := fsm.MajorityTime(c.readings, c.voters) // cannot fail: collectProof returned readings from a majority
	cmd := replica.NodeCommand(n.cfg.ID, &fsm.ClockJump{To: to, Readings: c.readings}, fsm.Audit{
		Action: "clock.jump", Resource: "cluster", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("from=%d to=%d", last, to),
	})
	cmd.Term = t.term.Number()
	record, err := replica.EncodeRecord(cmd)
	if err != nil {
		return err
	}
	result, err := t.proposer.ProposeDirect(ctx, record, last)
	if err == nil {
		err = replica.ResultError(result)
	}
	if err != nil {
		return err
	}
	n.log.Warn("cluster time jumped", "from", time.UnixMilli(last), "to", time.UnixMilli(to))
	return nil
}

// Run checks the clock for the rest of the term, and advances cluster time while the cluster is
// idle.
func (t *Task) Run(ctx context.Context) {
	check := time.NewTicker(CheckInterval)
	defer check.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.recheck:
			if t.Open(ctx) != nil {
				return
			}
			continue
		case <-check.C:
		}
		// Stop accepting records only if the comparison succeeds and shows that the local clock is
		// wrong. If too few clocks could be read, do nothing. A leader that cannot reach a majority
		// commits nothing anyway, and soon steps down.
		if c, err := t.monitor.Compare(ctx, nil); err == nil && ctx.Err() == nil && !c.Confirmed() {
			t.proposer.CloseWith(replica.ErrClockSkew)
			if t.Open(ctx) != nil {
				return
			}
		}
		if t.monitor.replica.Initialized() &&
			t.monitor.cfg.Clock().UnixMilli()-t.monitor.store.Time() >= tickInterval.Milliseconds() {
			if t.tick(ctx) != nil {
				return
			}
		}
	}
}

// tick advances cluster time by proposing a Tick record. It returns an error if the leader's term
// is over.
//
// While waiting for the commit, tick also runs any requested clock check. This prevents a deadlock:
// after a large clock jump, the proposer holds the Tick record until the clock has been checked.
func (t *Task) tick(ctx context.Context) error {
	done := make(chan error, 1)
	go func() {
		_, err := t.term.Propose(ctx, &fsm.Tick{})
		done <- err
	}()
	for {
		select {
		case err := <-done:
			if err != nil && ctx.Err() == nil {
				t.monitor.log.Info("tick", "error", err)
			}
			return context.Cause(ctx)
		case <-t.recheck:
			if err := t.Open(ctx); err != nil {
				return err
			}
		}
	}
}
