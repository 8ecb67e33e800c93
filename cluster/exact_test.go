package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// TestExact is a deterministic simulation of the proposer and the state machine, without Raft. One
// goroutine makes the decisions that Raft, the network and the scheduler normally make. It chooses
// at random which node leads, which deposed leader still believes that it leads, which entries
// commit, and when a node crashes or a caller gives up.
//
// The same seed always gives the same run, so a failure can be reproduced. `go test ./cluster -run
// TestExact -v -sim.seed N -sim.seeds 1` prints the run of seed N. Every tenth seed runs twice, to
// check that both runs are identical.
func TestExact(t *testing.T) {
	var mu sync.Mutex
	var calls, linear, rejected int
	t.Cleanup(func() {
		t.Logf("%d seeds from %d: %d calls, %d of them in order, %d rejected after their revocation", *simSeeds,
			*simSeed, calls, linear, rejected)
	})
	for i := range *simSeeds {
		seed := *simSeed + uint64(i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			var trace []string // keep only the trace, because thousands of subtests stay in memory until the test ends
			t.Cleanup(func() { // log in Cleanup, because a failure in the synctest bubble exits this function
				if t.Failed() || *simSeeds == 1 {
					t.Log("\n" + strings.Join(trace, "\n"))
				}
				trace = nil
			})
			once := func(t *testing.T) {
				x := newExact(t, seed)
				defer func() { trace = x.trace }()
				x.run()
				mu.Lock()
				defer mu.Unlock()
				calls, linear, rejected = calls+len(x.events), linear+x.linear, rejected+x.rejected
			}
			synctest.Test(t, once)
			if i%10 != 0 {
				return
			}
			first := trace
			synctest.Test(t, once)
			for i, line := range first {
				if i >= len(trace) || trace[i] != line {
					t.Fatalf("two runs of one seed part at line %d: %s", i, line)
				}
			}
		})
	}
}

// exact is a simulated three-node cluster with its clients. Only the test's goroutine uses the
// fields. After each step, that goroutine waits until all others are blocked (synctest.Wait).
type exact struct {
	t      *testing.T
	rng    *rand.Rand
	trace  []string
	nodes  []*exactNode
	leader *exactNode       // current leader; nil if there is none
	log    *raft.InmemStore // committed entries
	last   uint64           // index of the last committed entry
	term   uint64
	tick   time.Duration // logical clock that orders the events of the history

	clients []*exactClient
	events  []history.Event
	ids     uint64
	logins  int
	login   string // most recent login that got a response; "" before the first

	linear, rejected int
}

// exactNode is a simulated node with a fake Raft, which holds the single entry that the proposer
// has in flight.
type exactNode struct {
	name     string
	fs       *vfs.MemFS
	store    *fsm.Store
	proposer *replica.Proposer
	leads    bool // whether the node believes that it is the leader
	held     *exactEntry
}

type exactEntry struct {
	data     []byte
	response any
	done     chan error // buffered channel of capacity 1
}

func (n *exactNode) ApplyLog(l raft.Log, _ time.Duration) raft.ApplyFuture {
	n.held = &exactEntry{data: l.Data, done: make(chan error, 1)}
	return n.held
}

// Error blocks until the entry's outcome is known. It must be called only once.
func (e *exactEntry) Error() error  { return <-e.done }
func (e *exactEntry) Response() any { return e.response }
func (e *exactEntry) Index() uint64 { return 0 }

// exactClient makes one call at a time.
type exactClient struct {
	name    string
	seen    map[string]uint32
	call    *exactCall
	waiting chan callResult // receives the result of the current attempt; nil between attempts
	cancel  context.CancelFunc
}

type callResult struct {
	result fsm.Result
	err    error
}

type exactCall struct {
	event   history.Event
	command func(*fsm.Store) fsm.Command
	outcome func(fsm.Result, error) history.Event
	tries   int
	unknown bool
}

func newExact(t *testing.T, seed uint64) *exact {
	x := &exact{t: t, rng: rand.New(rand.NewPCG(seed, 3)), log: raft.NewInmemStore()}
	for i := range 3 {
		n := &exactNode{name: fmt.Sprintf("n%d", i+1), fs: vfs.NewCrashableMem()}
		x.nodes = append(x.nodes, n)
		x.open(n)
	}
	for i := range 5 {
		x.clients = append(x.clients, &exactClient{name: fmt.Sprintf("c%d", i+1), seen: map[string]uint32{}})
	}
	return x
}

func (x *exact) logf(format string, args ...any) {
	x.trace = append(x.trace, fmt.Sprintf(format, args...))
}

// open starts a node with the data on its disk.
func (x *exact) open(n *exactNode) {
	log := slog.New(slog.DiscardHandler)
	var err error
	n.store, err = fsm.Open(fsm.Options{
		Dir: "state", FS: n.fs, Logger: log, Halt: func(err error) { x.t.Errorf("%s halts: %v", n.name, err) },
	})
	if err != nil {
		x.t.Fatal(err)
	}
	n.held, n.leads = nil, false
	n.proposer = replica.NewProposer(n, func() int64 {
		return time.Now().UnixMilli()
	}, func() LeaderInfo { return LeaderInfo{} }, func() bool { return n.leads }, nil)
}

// catchUp applies the committed entries up to an index. The state machine skips entries that it had
// already applied before a crash.
func (x *exact) catchUp(n *exactNode, to uint64) (response any) {
	for i := n.store.Position().Index + 1; i <= to; i++ {
		var entry raft.Log
		if err := x.log.GetLog(i, &entry); err != nil {
			x.t.Fatal(err)
		}
		if entry.Type == raft.LogCommand {
			response = n.store.Apply(&entry)
		}
	}
	return response
}

func (x *exact) append(kind raft.LogType, data []byte) {
	x.last++
	if err := x.log.StoreLog(&raft.Log{Index: x.last, Term: x.term, Type: kind, Data: data}); err != nil {
		x.t.Fatal(err)
	}
}

// commit commits the leader's entry, and completes it with the result of Apply.
func (x *exact) commit() {
	n := x.leader
	if n == nil || n.held == nil {
		return
	}
	x.append(raft.LogCommand, n.held.data)
	n.held.response = x.catchUp(n, x.last)
	x.logf("%s commits %d", n.name, x.last)
	x.completeEntry(n, nil)
}

// completeEntry tells the proposer of a node the outcome of its entry.
func (x *exact) completeEntry(n *exactNode, err error) {
	held := n.held
	n.held = nil
	held.done <- err
	synctest.Wait()
}

// elect makes another node the leader. The old leader's last entry may or may not have reached the
// new leader. The old leader does not know yet that it was deposed.
func (x *exact) elect() {
	var others []*exactNode
	for _, n := range x.nodes {
		if !n.leads {
			others = append(others, n)
		}
	}
	if len(others) == 0 {
		return
	}
	if x.leader != nil && x.leader.held != nil {
		x.resolveOrphanedEntry(x.leader)
	}
	n := others[x.rng.IntN(len(others))]
	x.term++
	x.leader, n.leads = n, true
	n.proposer.Hold()
	x.append(raft.LogNoop, nil)
	x.logf("%s leads term %d from %d", n.name, x.term, x.last)
}

// resolveOrphanedEntry decides the outcome of a deposed leader's entry: either the new leader
// commits it, or it is lost. The old leader's proposer does not learn which.
func (x *exact) resolveOrphanedEntry(n *exactNode) {
	if x.rng.IntN(2) == 0 {
		x.append(raft.LogCommand, n.held.data)
		x.logf("the entry of %s outlives it as %d", n.name, x.last)
	}
	n.held.data = nil
}

// notifyDeposed tells a node that it was deposed.
func (x *exact) notifyDeposed(n *exactNode) {
	n.leads = false
	for n.held != nil { // completing one entry lets the proposer submit the next
		err := raft.ErrLeadershipLost
		if n.held.data != nil { // the entry was submitted after Raft had stepped down
			err = raft.ErrNotLeader
		}
		x.completeEntry(n, err)
	}
	n.proposer.CloseWith(replica.ErrNotLeading)
	x.logf("%s knows that it does not lead", n.name)
}

// crash stops a node as a power cut does. Data that was not synced is lost.
func (x *exact) crash(n *exactNode) {
	if n == x.leader {
		if n.held != nil {
			x.resolveOrphanedEntry(n)
		}
		x.leader = nil
	}
	held := n.held
	n.proposer.Shutdown()
	if held != nil {
		held.done <- raft.ErrRaftShutdown
	}
	after := n.fs.CrashClone(vfs.CrashCloneCfg{
		UnsyncedDataPercent: x.rng.IntN(101), RNG: rand.New(rand.NewPCG(x.rng.Uint64(), 1)),
	})
	if err := n.store.Close(); err != nil {
		x.t.Error(err)
	}
	n.fs = after
	x.open(n)
	x.logf("%s loses its power", n.name)
}

// step performs one randomly chosen action.
func (x *exact) step() {
	n := x.nodes[x.rng.IntN(len(x.nodes))]
	switch k := x.rng.IntN(100); {
	case k < 45:
		x.startCall(x.clients[x.rng.IntN(len(x.clients))])
	case k < 80:
		x.commit()
	case k < 84:
		if n.store.Position().Index < x.last {
			x.catchUp(n, n.store.Position().Index+1+x.rng.Uint64N(x.last-n.store.Position().Index))
		}
	case k < 87:
		if x.leader == nil || x.rng.IntN(4) == 0 {
			x.elect()
		}
	case k < 93: // a new leader applies all earlier entries and opens its proposer
		if l := x.leader; l != nil && !l.proposer.Accepting() {
			x.catchUp(l, x.last)
			l.proposer.OpenAt(l.store.Time(), nil)
			x.logf("%s takes calls", l.name)
		}
	case k < 96:
		if n != x.leader && n.leads {
			x.notifyDeposed(n)
		}
	case k < 97:
		x.crash(n)
	case k < 98:
		if c := x.clients[x.rng.IntN(len(x.clients))]; c.waiting != nil {
			x.logf("%s waits no longer", c.name)
			c.cancel()
		}
	default:
		time.Sleep(time.Duration(x.rng.IntN(2000)) * time.Millisecond)
	}
	synctest.Wait()
	x.collect()
}

func (x *exact) now() time.Duration {
	x.tick++
	return x.tick
}

func (x *exact) requestID() [16]byte {
	x.ids++
	return fsmtest.RequestID(time.Now().UnixMilli(), x.ids)
}

// startCall begins a client's next call, or retries its last call on another node.
func (x *exact) startCall(c *exactClient) {
	if c.waiting != nil {
		return
	}
	if c.call == nil {
		c.call = x.next(c)
		c.call.event.Client, c.call.event.Call = c.name, x.now()
	}
	c.call.tries++
	n := x.nodes[x.rng.IntN(len(x.nodes))]
	record, err := replica.EncodeRecord(c.call.command(n.store))
	if err != nil {
		x.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(x.t.Context())
	c.waiting, c.cancel = make(chan callResult, 1), cancel
	go func() {
		r, err := n.proposer.Propose(ctx, record, nil)
		c.waiting <- callResult{r, err}
	}()
}

// next chooses the next call of a client at random.
func (x *exact) next(c *exactClient) *exactCall {
	path := fmt.Sprintf("k%d", x.rng.IntN(2))
	e := history.Event{Kind: history.Reveal, Key: "v/" + path}
	request, rejected := x.requestID(), false
	read := func(login string) func(*fsm.Store) fsm.Command {
		return func(store *fsm.Store) (cmd fsm.Command) {
			cmd, rejected = simReveal(store, path, login)
			return cmd
		}
	}
	call := &exactCall{event: e}
	released := func(r fsm.Result, err error) history.Event { return simReleased(call.event, r, rejected, err) }
	switch k := x.rng.IntN(100); {
	case k < 25:
		call.command, call.outcome = read(""), released
	case k < 60:
		call.event.Kind, call.event.Value = history.Put, fmt.Sprintf("%s-%d", c.name, x.ids)
		cas := int64(-1)
		if k >= 45 {
			call.event.Kind, call.event.CAS = history.CAS, c.seen[e.Key]
			cas = int64(call.event.CAS)
		}
		call.command = func(store *fsm.Store) fsm.Command { return simPut(store, request, path, call.event.Value, cas) }
		call.outcome = func(r fsm.Result, err error) history.Event { return simWritten(call.event, r, err) }
	case k < 65 || x.login == "":
		x.logins++
		login := fmt.Sprintf("s%d", x.logins)
		call.event = history.Event{Kind: history.Login, Token: login}
		call.command = func(*fsm.Store) fsm.Command { return simLogin(request, login) }
		call.outcome = func(r fsm.Result, err error) history.Event { return simEnded(call.event, r, err) }
	case k < 70:
		login := x.login
		call.event = history.Event{Kind: history.Revoke, Token: login}
		call.command = func(*fsm.Store) fsm.Command { return simLogout(request, login) }
		call.outcome = func(r fsm.Result, err error) history.Event { return simEnded(call.event, r, err) }
	default:
		call.event.Kind, call.event.Token = history.UseOf, x.login
		call.command, call.outcome = read(x.login), released
	}
	return call
}

// collect processes the call results that have arrived so far, in the order of x.clients.
func (x *exact) collect() {
	for _, c := range x.clients {
		var a callResult
		select {
		case a = <-c.waiting:
		default:
			continue
		}
		c.cancel()
		c.waiting = nil
		again := a.err != nil || a.result.Code == fsm.CodeSuperseded || a.result.Code == fsm.CodeClock
		if _, maybe := errors.AsType[*UnknownOutcomeError](a.err); maybe {
			c.call.unknown = true
		}
		if again && c.call.tries < 12 {
			continue
		}
		if again && a.err == nil {
			a.err = errGaveUp
		}
		if again && c.call.unknown {
			a.err = &UnknownOutcomeError{Err: errGaveUp}
		}
		e := c.call.outcome(a.result, a.err)
		e.ID, e.Return = len(x.events), x.now()
		switch {
		case e.Version != 0:
			c.seen[e.Key] = e.Version
		case e.Kind == history.Login && e.Outcome == history.OK:
			x.login = e.Token
		}
		x.events = append(x.events, e)
		x.logf("%s %s %s%s cas %d: v%d %q %s %s", c.name, e.Kind, e.Key, e.Token, e.CAS, e.Version, e.Value,
			e.Outcome, e.Reason)
		c.call = nil
	}
}

// run runs the simulation from start to finish, and then checks the results.
func (x *exact) run() {
	x.append(raft.LogNoop, nil)
	var records [][]byte
	for _, cmd := range simSetup(time.Now().UnixMilli()) {
		records = append(records, fsm.EncodeCommand(cmd))
	}
	x.term = 1
	x.append(raft.LogCommand, fsm.EncodeEntry(fsm.Entry{Time: time.Now().UnixMilli(), Records: records}))
	for range 600 {
		x.step()
	}
	for _, n := range x.nodes {
		x.catchUp(n, x.last)
	}
	for _, c := range x.clients { // calls still in flight may or may not take effect
		if c.call != nil {
			c.call.event.Outcome, c.call.event.ID = history.Unknown, len(x.events)
			x.events = append(x.events, c.call.event)
		}
	}
	var stores []*fsm.Store
	for _, n := range x.nodes {
		stores = append(stores, n.store)
	}
	fsmtest.Check(x.t, stores...)
	hash, err := fsmtest.Hash(stores[0])
	if err != nil {
		x.t.Error(err)
	}
	x.logf("state %x", hash)
	var violations []string
	x.linear, x.rejected, violations = simVerify(stores[0], x.events)
	for _, v := range violations {
		x.t.Error(v)
	}
	for _, n := range x.nodes {
		held := n.held
		n.proposer.Shutdown()
		if held != nil {
			held.done <- raft.ErrRaftShutdown
		}
		if err := n.store.Close(); err != nil {
			x.t.Error(err)
		}
	}
}
