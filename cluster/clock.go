package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/fsm"
)

// A leader compares its clock with those of a majority when its term starts, every clockEvery, and when its clock was set
// forward. One wrong clock could otherwise end everything that expires, for good.
const (
	maxClockSkew = 2 * time.Second
	clockEvery   = 10 * time.Second
	clockAnswers = 2 * time.Second // how long to wait for readings
	tickEvery    = time.Minute     // cluster time moves on at least that often, so that tokens and leases end in an idle cluster
)

// clocks reads this node's clock, and compares it with those of the other voters.
type clocks struct {
	*common
	sign  func(message []byte) ([]byte, error)                                         // with this node's identity key
	ask   func(ctx context.Context, id string, state []byte) (fsm.ClockReading, error) // calls read on another node
	began time.Time                                                                    // for the monotonic clock, which nobody can set

	unsigned rate.Sometimes // log lines about a failing HSM: the leader does not wait for every reading

	offset    atomic.Int64 // of a majority's clocks to this one at the last comparison, in milliseconds
	confirmed atomic.Int64 // the setting of this clock that a majority confirmed last
}

func newClocks(n *common) *clocks {
	return &clocks{
		common: n, began: time.Now(), unsigned: rate.Sometimes{Interval: time.Second},
		sign: func(message []byte) ([]byte, error) {
			return identity.Sign(n.cfg.Seal.Identity(), message)
		},
		ask: func(ctx context.Context, id string, state []byte) (fsm.ClockReading, error) {
			reply, err := n.peers.of(id).Clock(ctx, &peerpb.ClockRequest{State: state})
			if err != nil {
				return fsm.ClockReading{}, peerError(err)
			}
			return fsm.ClockReading{Node: id, Time: reply.Time, Signature: reply.Signature}, nil
		},
	}
}

// setting returns the difference of now to the monotonic clock, in milliseconds. It changes only when the clock is set, or the
// machine is suspended.
func (n *clocks) setting(now int64) int64 { return now - time.Since(n.began).Milliseconds() }

// stepped says whether the clock, which shows now, was set forward since a majority confirmed it.
func (n *clocks) stepped(now int64) bool {
	return n.setting(now)-n.confirmed.Load() > maxClockSkew.Milliseconds()
}

// read signs what this node's clock says. With a state (fsm.Store.ClockState), the reading can move cluster time. The node then waits
// up to clockAnswers until that state is its own, because a leader could otherwise collect readings for states to come.
func (n *clocks) read(ctx context.Context, state []byte) (fsm.ClockReading, error) {
	ctx, cancel := context.WithTimeout(ctx, clockAnswers)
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
		return fsm.ClockReading{}, ErrNotInitialised
	}
	r := fsm.ClockReading{Node: n.cfg.ID, Time: n.cfg.Clock().UnixMilli()}
	var err error
	r.Signature, err = n.sign(r.Message(cl.ID, state))
	if err != nil {
		n.unsigned.Do(func() { n.log.Warn("this node's HSM does not sign", "error", err) })
		return fsm.ClockReading{}, fmt.Errorf("sign the clock reading: %w", err)
	}
	return r, nil
}

func verifySignature(m fsm.Member, message, signature []byte) error {
	if err := identity.Verify(m.Key, message, signature); err != nil {
		return fmt.Errorf("member %s: %w", m.ID, err)
	}
	return nil
}

// comparison is what one round of asking found.
type comparison struct {
	voters   int                // of Raft's configuration
	readings []fsm.ClockReading // verified, in the order in which they arrived, this node's first
	offsets  map[string]int64   // of the clocks in readings to this node's, milliseconds
}

// agree counts the clocks that show the same time as the clock of node.
func (c comparison) agree(node string) (n int) {
	for _, o := range c.offsets {
		if abs(o-c.offsets[node]) <= maxClockSkew.Milliseconds() {
			n++
		}
	}
	return n
}

// majority says whether a majority of all voters shows the same time as node. A voter that does not answer counts against it.
func (c comparison) majority(node string) bool { return c.agree(node) >= quorum(c.voters) }

// fine says whether this node's clock is confirmed.
func (c comparison) fine() bool { return c.majority(c.readings[0].Node) }

// right is the first voter to answer whose clock a majority confirms, "" if there is none. Leadership goes there.
func (c comparison) right() string {
	for _, r := range c.readings {
		if c.majority(r.Node) {
			return r.Node
		}
	}
	return ""
}

// offset is the median of the others' clocks to this one's, with 0 for this node.
func (c comparison) offset() int64 {
	offsets := slices.Sorted(maps.Values(c.offsets))
	return offsets[len(offsets)/2]
}

func abs(n int64) int64 { return max(n, -n) }

// compare asks every voter at once. It returns as soon as a majority of the voters has confirmed this node's clock, so that a
// dead voter does not slow a fail-over down, and otherwise with all answers that arrive in time. state is that of read.
func (n *clocks) compare(ctx context.Context, state []byte) (comparison, error) {
	// All answers are compared with this one look at the clock, so that a clock that is set meanwhile is not confirmed.
	setting := n.setting(n.cfg.Clock().UnixMilli())
	cl, ok := n.store.Cluster()
	if !ok { // there is nobody to ask before the cluster is initialised
		n.confirmed.Store(setting)
		return comparison{voters: 1, readings: []fsm.ClockReading{{}}, offsets: map[string]int64{"": 0}}, nil
	}
	own, err := n.read(ctx, state)
	if err != nil {
		return comparison{}, err
	}
	voters := n.voters()
	c := comparison{voters: len(voters), readings: []fsm.ClockReading{own}, offsets: map[string]int64{own.Node: 0}}
	ctx, cancel := context.WithTimeout(ctx, clockAnswers)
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
			r, err := n.ask(ctx, id, state)
			if err != nil {
				answers <- answer{err: fmt.Errorf("%s: %w", id, err)}
				return
			}
			// The reading is taken to be from the middle of the round trip.
			middle := setting + (start+time.Since(n.began)).Milliseconds()/2
			answers <- answer{r, r.Time - middle, verifySignature(m, r.Message(cl.ID, state), r.Signature)}
		}()
	}
	var errs []error
	for i := 0; i < asked && !c.fine(); i++ {
		a := <-answers
		if a.err != nil {
			errs = append(errs, a.err)
			continue
		}
		c.readings = append(c.readings, a.reading)
		c.offsets[a.reading.Node] = a.offset
	}
	n.offset.Store(c.offset())
	if c.fine() {
		n.confirmed.Store(setting)
	}
	if len(c.readings) < quorum(c.voters) {
		return c, fmt.Errorf("%d of %d clocks could be read: %w", len(c.readings), c.voters, errors.Join(errs...))
	}
	return c, nil
}

// prove collects readings that can move cluster time, as long as no other entry moves it first. The error is ErrClockSkew if no
// majority of the clocks agrees with this node's.
func (n *clocks) prove(ctx context.Context) (comparison, error) {
	c, err := n.compare(ctx, n.store.ClockState())
	if err == nil && !c.fine() {
		err = ErrClockSkew
	}
	return c, err
}

// correctTime sets cluster time back to the time that the clocks of a majority of the voters show. The record has an entry of its
// own, which still has the wrong time. The error is ErrClockSkew if no majority of the clocks agrees with this node's.
func (n *Node) correctTime(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if !n.IsLeader() {
		return fsm.Result{}, &NotLeaderError{Leader: n.leaderInfo()}
	}
	defer n.proposer.undrain()
	if err := n.proposer.drain(ctx); err != nil {
		return fsm.Result{}, fmt.Errorf("nothing was proposed: %w", err)
	}
	c, err := n.clock.prove(ctx)
	if err != nil {
		return fsm.Result{}, err
	}
	cmd.Body = &fsm.ClockCorrect{Readings: c.readings}
	record, err := encodeRecord(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	result, err := n.proposer.direct(ctx, record, n.store.Time())
	if err == nil && result.Code == fsm.CodeOK {
		n.proposer.setBack(n.store.Time())
	}
	return result, err
}

// clockDuty keeps the proposer closed while this leader's clock is not confirmed, and moves cluster time on. After a long time
// off, such as a year, cluster time jumps if a majority's signed readings say so.
type clockDuty struct {
	n        *clocks
	proposer *proposer
	term     *Term
	handOver func(to string) // tries to make another voter the leader

	recheck chan struct{} // capacity 1
}

func newClockDuty(n *clocks, p *proposer, t *Term, handOver func(to string)) *clockDuty {
	p.holdIf(n.stepped)
	return &clockDuty{n: n, proposer: p, term: t, handOver: handOver, recheck: make(chan struct{}, 1)}
}

// again asks for a check now. The proposer holds all records until it has been made.
func (d *clockDuty) again() {
	select {
	case d.recheck <- struct{}{}:
	default:
	}
}

// open checks the clock until it is confirmed, then opens the proposer. Meanwhile a leader whose clock is wrong refuses records
// and hands leadership over. A refused jump of cluster time is an audit record, so the pauses between tries grow.
func (d *clockDuty) open(ctx context.Context) error {
	const first, slowest = 200 * time.Millisecond, 30 * time.Second
	refused := first
	for {
		wait := first
		c, err := d.n.compare(ctx, nil)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil:
			d.n.log.Info("no majority of clocks yet", "error", err)
		case !c.fine():
			d.proposer.closeWith(ErrClockSkew)
			if right := c.right(); right != "" {
				d.n.log.Error("this node's clock differs from a majority's: it proposes nothing and hands leadership over", "offset_ms", c.offset(), "to", right)
				d.handOver(right)
			} else {
				d.n.log.Error("the clocks of the voters differ and no majority shows the same time, so this leader proposes nothing: set the clocks", "offsets_ms", c.offsets)
			}
		default:
			if err := d.jump(ctx); err == nil {
				d.proposer.openAt(d.n.store.Time(), d.again)
				return nil
			} else if ctx.Err() == nil {
				d.n.log.Warn("cluster time was not moved on", "error", err)
				if _, ok := errors.AsType[*CodeError](err); ok {
					wait, refused = refused, min(2*refused, slowest)
				}
			}
		}
		if !Pause(ctx, wait) {
			return context.Cause(ctx)
		}
	}
}

// jump moves cluster time to what a majority of the clocks shows, if this node's clock is further ahead than one entry may move
// it.
func (d *clockDuty) jump(ctx context.Context) error {
	n := d.n
	last := n.store.Time()
	if !n.Initialised() || n.cfg.Clock().UnixMilli()-last <= fsm.MaxClockStep.Milliseconds() {
		return nil
	}
	c, err := n.prove(ctx)
	if err != nil {
		return err
	}
	to, _ := fsm.MajorityTime(c.readings, c.voters) // prove has a majority
	cmd := nodeCommand(n.cfg.ID, &fsm.ClockJump{To: to, Readings: c.readings}, fsm.Audit{
		Action: "clock.jump", Resource: "cluster", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("from=%d to=%d", last, to),
	})
	cmd.Term = d.term.number
	record, err := encodeRecord(cmd)
	if err != nil {
		return err
	}
	result, err := d.proposer.direct(ctx, record, last)
	if err == nil {
		err = codeError(result)
	}
	if err != nil {
		return err
	}
	n.log.Warn("cluster time jumped", "from", time.UnixMilli(last), "to", time.UnixMilli(to))
	return nil
}

// run checks the clock for the rest of the term, and moves cluster time on while there are no other records.
func (d *clockDuty) run(ctx context.Context) {
	check := time.NewTicker(clockEvery)
	defer check.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.recheck:
			if d.open(ctx) != nil {
				return
			}
			continue
		case <-check.C:
		}
		c, err := d.n.compare(ctx, nil)
		if err != nil || ctx.Err() != nil {
			continue // without a majority nothing commits, and Raft ends the term
		}
		if !c.fine() {
			d.proposer.closeWith(ErrClockSkew)
			if d.open(ctx) != nil {
				return
			}
		}
		if d.n.Initialised() && d.n.cfg.Clock().UnixMilli()-d.n.store.Time() >= tickEvery.Milliseconds() {
			if d.tick(ctx) != nil {
				return
			}
		}
	}
}

// tick moves cluster time on. If the clock has gone further than one entry may (all machines were suspended), the proposer
// holds the tick and asks this same duty to check the clock. So tick waits for both. The error says that the term is over.
func (d *clockDuty) tick(ctx context.Context) error {
	done := make(chan error, 1)
	go func() {
		_, err := d.term.Propose(ctx, &fsm.Tick{})
		done <- err
	}()
	for {
		select {
		case err := <-done:
			if err != nil && ctx.Err() == nil {
				d.n.log.Info("tick", "error", err)
			}
			return context.Cause(ctx)
		case <-d.recheck:
			if err := d.open(ctx); err != nil {
				return err
			}
		}
	}
}
