// Package clock protects cluster time from a wrong system clock. The leader proposes records only
// while a majority of the voters confirms its clock, and moves cluster time by a large step only
// with their signed readings.
package clock

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/fsm"
)

// A leader compares its clock with those of a majority when its term starts, every clockEvery, and when its clock was set
// forward. One wrong clock could otherwise end everything that expires, for good.
const (
	MaxSkew       = 2 * time.Second
	CheckInterval = 10 * time.Second
	ReadTimeout   = 2 * time.Second // how long to wait for readings
	tickInterval  = time.Minute     // cluster time moves on at least that often, so that tokens and leases end in an idle cluster
)

// Monitor reads this node's clock, and compares it with those of the other voters.
type Monitor struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store

	Sign  func(message []byte) ([]byte, error)                                         // with this node's identity key
	Fetch func(ctx context.Context, id string, state []byte) (fsm.ClockReading, error) // calls read on another node
	began time.Time                                                                    // for the monotonic clock, which nobody can set

	signFailures rate.Sometimes // log lines about a failing HSM: the leader does not wait for every reading

	offset    atomic.Int64 // of a majority's clocks to this one at the last comparison, in milliseconds
	confirmed atomic.Int64 // the setting of this clock that a majority confirmed last
}

// NewMonitor returns the clock monitor of a replica.
func NewMonitor(r *replica.Replica) *Monitor {
	return &Monitor{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store,
		began: time.Now(), signFailures: rate.Sometimes{Interval: time.Second},
		Sign: func(message []byte) ([]byte, error) {
			return identity.Sign(r.Config.Seal.Identity(), message)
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
// comparison.
func (n *Monitor) Offset() time.Duration { return time.Duration(n.offset.Load()) * time.Millisecond }

// wallOffset returns the difference of now to the monotonic clock, in milliseconds. It changes only when the clock is set, or the
// machine is suspended.
func (n *Monitor) wallOffset(now int64) int64 { return now - time.Since(n.began).Milliseconds() }

// stepped says whether the clock, which shows now, was set forward since a majority confirmed it.
func (n *Monitor) stepped(now int64) bool {
	return n.wallOffset(now)-n.confirmed.Load() > MaxSkew.Milliseconds()
}

// Read signs what this node's clock says. With a state (fsm.Store.ClockState), the reading can move cluster time. The node then waits
// up to clockAnswers until that state is its own, because a leader could otherwise collect readings for states to come.
func (n *Monitor) Read(ctx context.Context, state []byte) (fsm.ClockReading, error) {
	ctx, cancel := context.WithTimeout(ctx, ReadTimeout)
	defer cancel()
	for len(state) > 0 {
		changed := n.store.Changed()
		if bytes.Equal(state, n.store.ClockState()) {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fsm.ClockReading{}, fmt.Errorf("this node is at another cluster time than the leader asks for: %w", ctx.Err())
		}
	}
	cl, ok := n.store.Cluster()
	if !ok {
		return fsm.ClockReading{}, replica.ErrNotInitialised
	}
	r := fsm.ClockReading{Node: n.cfg.ID, Time: n.cfg.Clock().UnixMilli()}
	var err error
	r.Signature, err = n.Sign(r.Message(cl.ID, state))
	if err != nil {
		n.signFailures.Do(func() { n.log.Warn("this node's HSM does not sign", "error", err) })
		return fsm.ClockReading{}, fmt.Errorf("sign the clock reading: %w", err)
	}
	return r, nil
}

// Comparison is what one round of asking found.
type Comparison struct {
	voters   int                // of Raft's configuration
	readings []fsm.ClockReading // verified, in the order in which they arrived, this node's first
	offsets  map[string]int64   // of the clocks in readings to this node's, milliseconds
}

// countAgreeing counts the clocks that show the same time as the clock of node.
func (c Comparison) countAgreeing(node string) (n int) {
	for _, o := range c.offsets {
		if abs(o-c.offsets[node]) <= MaxSkew.Milliseconds() {
			n++
		}
	}
	return n
}

// hasMajority says whether a majority of all voters shows the same time as node. A voter that does not answer counts against it.
func (c Comparison) hasMajority(node string) bool {
	return c.countAgreeing(node) >= replica.Quorum(c.voters)
}

// Confirmed says whether this node's clock is confirmed.
func (c Comparison) Confirmed() bool { return c.hasMajority(c.readings[0].Node) }

// confirmedVoter is the first voter to answer whose clock a majority confirms, "" if there is none. Leadership goes there.
func (c Comparison) confirmedVoter() string {
	for _, r := range c.readings {
		if c.hasMajority(r.Node) {
			return r.Node
		}
	}
	return ""
}

// medianOffset is the median of the others' clocks to this one's, with 0 for this node.
func (c Comparison) medianOffset() int64 {
	offsets := slices.Sorted(maps.Values(c.offsets))
	return offsets[len(offsets)/2]
}

func abs(n int64) int64 { return max(n, -n) }

// Compare asks every voter at once. It returns as soon as a majority of the voters has confirmed this node's clock, so that a
// dead voter does not slow a fail-over down, and otherwise with all answers that arrive in time. state is that of read.
func (n *Monitor) Compare(ctx context.Context, state []byte) (Comparison, error) {
	// All answers are compared with this one look at the clock, so that a clock that is set meanwhile is not confirmed.
	setting := n.wallOffset(n.cfg.Clock().UnixMilli())
	cl, ok := n.store.Cluster()
	if !ok { // there is nobody to ask before the cluster is initialised
		n.confirmed.Store(setting)
		return Comparison{voters: 1, readings: []fsm.ClockReading{{}}, offsets: map[string]int64{"": 0}}, nil
	}
	own, err := n.Read(ctx, state)
	if err != nil {
		return Comparison{}, err
	}
	voters := n.replica.Voters()
	c := Comparison{voters: len(voters), readings: []fsm.ClockReading{own}, offsets: map[string]int64{own.Node: 0}}
	ctx, cancel := context.WithTimeout(ctx, ReadTimeout)
	defer cancel()
	type answer struct {
		reading fsm.ClockReading
		offset  int64
		err     error
	}
	answers := make(chan answer, len(voters))
	asked := 0
	for _, id := range voters {
		m, ok := n.store.Member(id)
		if !ok || id == n.cfg.ID {
			continue
		}
		asked++
		go func() {
			start := time.Since(n.began)
			r, err := n.Fetch(ctx, id, state)
			if err != nil {
				answers <- answer{err: fmt.Errorf("%s: %w", id, err)}
				return
			}
			// The reading is taken to be from the middle of the round trip.
			middle := setting + (start+time.Since(n.began)).Milliseconds()/2
			answers <- answer{r, r.Time - middle, replica.VerifySignature(m, r.Message(cl.ID, state), r.Signature)}
		}()
	}
	var errs []error
	for i := 0; i < asked && !c.Confirmed(); i++ {
		a := <-answers
		if a.err != nil {
			errs = append(errs, a.err)
			continue
		}
		c.readings = append(c.readings, a.reading)
		c.offsets[a.reading.Node] = a.offset
	}
	n.offset.Store(c.medianOffset())
	if c.Confirmed() {
		n.confirmed.Store(setting)
	}
	if len(c.readings) < replica.Quorum(c.voters) {
		return c, fmt.Errorf("%d of %d clocks could be read: %w", len(c.readings), c.voters, errors.Join(errs...))
	}
	return c, nil
}

// collectProof collects readings that can move cluster time, as long as no other entry moves it first. The error is ErrClockSkew if no
// majority of the clocks agrees with this node's.
func (n *Monitor) collectProof(ctx context.Context) (Comparison, error) {
	c, err := n.Compare(ctx, n.store.ClockState())
	if err == nil && !c.Confirmed() {
		err = replica.ErrClockSkew
	}
	return c, err
}

// CorrectTime sets cluster time back to the time that the clocks of a majority of the voters show. The record has an entry of its
// own, which still has the wrong time. The error is ErrClockSkew if no majority of the clocks agrees with this node's.
func (n *Monitor) CorrectTime(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if !n.replica.IsLeader() {
		return fsm.Result{}, &replica.NotLeaderError{Leader: n.replica.Leader()}
	}
	defer n.replica.Proposer.Resume()
	if err := n.replica.Proposer.Drain(ctx); err != nil {
		return fsm.Result{}, fmt.Errorf("nothing was proposed: %w", err)
	}
	c, err := n.collectProof(ctx)
	if err != nil {
		return fsm.Result{}, err
	}
	cmd.Body = &fsm.ClockCorrect{Readings: c.readings}
	record, err := replica.EncodeRecord(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	result, err := n.replica.Proposer.ProposeDirect(ctx, record, n.store.Time())
	if err == nil && result.Code == fsm.CodeOK {
		n.replica.Proposer.ResetTime(n.store.Time())
	}
	return result, err
}

// Task keeps the proposer closed while this leader's clock is not confirmed, and moves cluster time on. After a long time
// off, such as a year, cluster time jumps if a majority's signed readings say so.
type Task struct {
	monitor  *Monitor
	proposer *replica.Proposer
	term     *replica.Term
	transfer func(to string) // tries to make another voter the leader

	recheck chan struct{} // capacity 1
}

func NewTask(n *Monitor, p *replica.Proposer, t *replica.Term, handOver func(to string)) *Task {
	p.HoldIf(n.stepped)
	return &Task{monitor: n, proposer: p, term: t, transfer: handOver, recheck: make(chan struct{}, 1)}
}

// requestCheck asks for a check now. The proposer holds all records until it has been made.
func (d *Task) requestCheck() {
	select {
	case d.recheck <- struct{}{}:
	default:
	}
}

// Open checks the clock until it is confirmed, then opens the proposer. Meanwhile a leader whose clock is wrong refuses records
// and hands leadership over. A refused jump of cluster time is an audit record, so the pauses between tries grow.
func (d *Task) Open(ctx context.Context) error {
	const first, slowest = 200 * time.Millisecond, 30 * time.Second
	refused := first
	for {
		wait := first
		c, err := d.monitor.Compare(ctx, nil)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil:
			d.monitor.log.Info("no majority of clocks yet", "error", err)
		case !c.Confirmed():
			d.proposer.CloseWith(replica.ErrClockSkew)
			if right := c.confirmedVoter(); right != "" {
				d.monitor.log.Error("this node's clock differs from a majority's: it proposes nothing and hands leadership over", "offset_ms", c.medianOffset(), "to", right)
				d.transfer(right)
			} else {
				d.monitor.log.Error("the clocks of the voters differ and no majority shows the same time, so this leader proposes nothing: set the clocks", "offsets_ms", c.offsets)
			}
		default:
			if err := d.jump(ctx); err == nil {
				d.proposer.OpenAt(d.monitor.store.Time(), d.requestCheck)
				return nil
			} else if ctx.Err() == nil {
				d.monitor.log.Warn("cluster time was not moved on", "error", err)
				if _, ok := errors.AsType[*replica.CodeError](err); ok {
					wait, refused = refused, min(2*refused, slowest)
				}
			}
		}
		if !replica.Pause(ctx, wait) {
			return context.Cause(ctx)
		}
	}
}

// jump moves cluster time to what a majority of the clocks shows, if this node's clock is further ahead than one entry may move
// it.
func (d *Task) jump(ctx context.Context) error {
	n := d.monitor
	last := n.store.Time()
	if !n.replica.Initialised() || n.cfg.Clock().UnixMilli()-last <= fsm.MaxClockStep.Milliseconds() {
		return nil
	}
	c, err := n.collectProof(ctx)
	if err != nil {
		return err
	}
	to, _ := fsm.MajorityTime(c.readings, c.voters) // prove has a majority
	cmd := replica.NodeCommand(n.cfg.ID, &fsm.ClockJump{To: to, Readings: c.readings}, fsm.Audit{
		Action: "clock.jump", Resource: "cluster", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("from=%d to=%d", last, to),
	})
	cmd.Term = d.term.Number()
	record, err := replica.EncodeRecord(cmd)
	if err != nil {
		return err
	}
	result, err := d.proposer.ProposeDirect(ctx, record, last)
	if err == nil {
		err = replica.ResultError(result)
	}
	if err != nil {
		return err
	}
	n.log.Warn("cluster time jumped", "from", time.UnixMilli(last), "to", time.UnixMilli(to))
	return nil
}

// Run checks the clock for the rest of the term, and moves cluster time on while there are no other records.
func (d *Task) Run(ctx context.Context) {
	check := time.NewTicker(CheckInterval)
	defer check.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.recheck:
			if d.Open(ctx) != nil {
				return
			}
			continue
		case <-check.C:
		}
		c, err := d.monitor.Compare(ctx, nil)
		if err != nil || ctx.Err() != nil {
			continue // without a majority nothing commits, and Raft ends the term
		}
		if !c.Confirmed() {
			d.proposer.CloseWith(replica.ErrClockSkew)
			if d.Open(ctx) != nil {
				return
			}
		}
		if d.monitor.replica.Initialised() && d.monitor.cfg.Clock().UnixMilli()-d.monitor.store.Time() >= tickInterval.Milliseconds() {
			if d.tick(ctx) != nil {
				return
			}
		}
	}
}

// tick moves cluster time on. If the clock has gone further than one entry may (all machines were suspended), the proposer
// holds the tick and asks this same duty to check the clock. So tick waits for both. The error says that the term is over.
func (d *Task) tick(ctx context.Context) error {
	done := make(chan error, 1)
	go func() {
		_, err := d.term.Propose(ctx, &fsm.Tick{})
		done <- err
	}()
	for {
		select {
		case err := <-done:
			if err != nil && ctx.Err() == nil {
				d.monitor.log.Info("tick", "error", err)
			}
			return context.Cause(ctx)
		case <-d.recheck:
			if err := d.Open(ctx); err != nil {
				return err
			}
		}
	}
}
