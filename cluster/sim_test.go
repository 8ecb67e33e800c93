package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
	"github.com/hizo/hizo/fsm/snapshot"
)

// TestSim runs three nodes in one process, with Raft, the proposer and the state machine. The
// network and disks are in memory, and time is simulated. A seed determines the faults and
// operations, but not goroutine scheduling. `make e2e SUITE=simulation` runs thousands of seeds,
// and `go test` a few.
var (
	simSeed  = flag.Uint64("sim.seed", 1, "the first seed of TestSim")
	simSeeds = flag.Int("sim.seeds", testenv.Size(1, 6), "how many seeds TestSim runs")
)

func TestSim(t *testing.T) {
	var mu sync.Mutex
	var calls, linear, rejected int
	t.Cleanup(func() {
		t.Logf("%d seeds from %d: %d calls, %d of them in order, %d rejected after their revocation", *simSeeds,
			*simSeed, calls, linear, rejected)
	})
	failed := t.Failed
	for i := range *simSeeds {
		seed := *simSeed + uint64(i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if t.Parallel(); failed() {
				t.Skip("another seed has failed")
			}
			synctest.Test(t, func(t *testing.T) {
				w := newSimCluster(t, seed, 3)
				w.run()
				mu.Lock()
				defer mu.Unlock()
				calls, linear, rejected = calls+w.calls, linear+w.linear, rejected+w.rejected
			})
		})
	}
}

// simCluster is a cluster and its network.
type simCluster struct {
	t    *testing.T
	rng  *rand.Rand // random source for faults
	seed uint64
	log  *slog.Logger

	mu    sync.Mutex
	nodes []*simNode
	cut   map[[2]int]bool // broken links, keyed by {sender, receiver}

	begun  time.Time
	hmu    sync.Mutex
	events []history.Event
	ids    uint64

	installed map[string]int // counts of snapshot installations; guarded by hmu

	calls, linear, rejected int

	task func(ctx context.Context, n *simNode, term uint64) // leader task; may be nil
	// admits reports whether node `at` accepts connections from node `of`. If admits is nil, all
	// connections are accepted.
	admits func(at, of *simNode) bool

	taskOpens bool // whether the leader task opens the proposer itself
}

// simNode is a simulated node. After a simulated crash, its Raft log keeps all completed appends.
// Its state store keeps all synced data and part of the unsynced data.
type simNode struct {
	number int
	id     raft.ServerID
	fs     *vfs.MemFS
	log    *simLog
	halted atomic.Bool  // set when a failed log write has halted the node
	ahead  atomic.Int64 // offset of the node's clock, in nanoseconds

	store    *fsm.Store
	raft     *raft.Raft
	parallel *replica.ParallelLog
	trans    *raft.InmemTransport
	proposer *replica.Proposer
	stop     chan struct{}
	wg       sync.WaitGroup
	up       bool
}

func (n *simNode) now() time.Time { return time.Now().Add(time.Duration(n.ahead.Load())) }

func newSimCluster(t *testing.T, seed uint64, size int) *simCluster {
	w := &simCluster{
		t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 1)), log: slog.New(slog.DiscardHandler),
		cut: map[[2]int]bool{}, begun: time.Now(), installed: map[string]int{},
	}
	for i := range size {
		w.nodes = append(w.nodes, &simNode{
			number: i, id: raft.ServerID(fmt.Sprintf("n%d", i+1)), fs: vfs.NewCrashableMem(),
			log: &simLog{InmemStore: raft.NewInmemStore()},
		})
	}
	return w
}

// start starts a node with its existing data. The node becomes visible to clients once it is ready.
func (w *simCluster) start(n *simNode, bootstrap bool) {
	n.log.off.Store(false)
	halt := func(err error) { w.t.Errorf("%s halts: %v", n.id, err) }
	store, err := fsm.Open(fsm.Options{Dir: "state", FS: n.fs, Logger: w.log, Halt: halt})
	if err != nil {
		w.t.Fatal(err)
	}
	snaps, err := store.OpenSnapshots(snapshot.Options{Dir: "snapshots", FS: n.fs, Logger: w.log})
	if err != nil {
		w.t.Fatal(err)
	}
	n.log.open(snaps.Newest)
	notify := make(chan bool, 8)
	rc, err := replica.RaftConfig(Config{ID: string(n.id), Profile: replica.LAN, Logger: w.log}, notify)
	if err != nil {
		w.t.Fatal(err)
	}
	rc.SnapshotThreshold, rc.SnapshotInterval, rc.TrailingLogs = 48, 700*time.Millisecond, 16
	if rc.NoSnapshotRestoreOnStart, err = store.Recover(snaps, n.log); err != nil {
		w.t.Fatalf("%s: %v", n.id, err)
	}
	_, trans := raft.NewInmemTransportWithTimeout(raft.ServerAddress(n.id), 200*time.Millisecond)
	if bootstrap {
		var servers []raft.Server
		for _, o := range w.nodes {
			servers = append(servers, raft.Server{ID: o.id, Address: raft.ServerAddress(o.id)})
		}
		if err := raft.BootstrapCluster(rc, n.log, n.log, snaps, trans,
			raft.Configuration{Servers: servers}); err != nil {
			w.t.Fatal(err)
		}
	}
	n.parallel = replica.NewParallelLog(n.log, func(error) { n.halted.Store(true) })
	sender := n.parallel.WrapTransport(replica.NewAppendGuard(checkedTransport{trans, w}, snaps.Newest))
	r, err := raft.NewRaft(rc, checkedState{store, w.t, n}, crashableLog{n.parallel}, n.log,
		n.parallel.WrapSnapshots(snaps), sender)
	if err != nil {
		w.t.Fatal(err)
	}
	n.parallel.SetRaft(r)
	p := replica.NewProposer(r, func() int64 { return n.now().UnixMilli() }, func() LeaderInfo {
		_, id := r.LeaderWithID()
		return LeaderInfo{ID: string(id)}
	}, func() bool { return r.State() == raft.Leader }, nil)
	stop := make(chan struct{})
	w.mu.Lock()
	n.store, n.raft, n.trans, n.proposer, n.stop, n.up = store, r, trans, p, stop, true
	w.mu.Unlock()
	n.wg.Go(func() { w.followLeadership(n, notify, stop) })
	w.updateLinks()
}

// followLeadership opens the node's proposer when the node becomes the leader, and closes it when
// the node loses leadership, as Node.lead does.
func (w *simCluster) followLeadership(n *simNode, notify <-chan bool, stop <-chan struct{}) {
	end := func() {}
	defer func() { end() }()
	for {
		select {
		case up := <-notify:
			end()
			end = func() {}
			if !up {
				n.proposer.CloseWith(replica.ErrNotLeading)
				continue
			}
			n.proposer.Hold()
			term := n.raft.CurrentTerm()
			if n.raft.Barrier(0).Error() == nil {
				if !w.taskOpens {
					n.proposer.OpenAt(n.store.Time(), nil)
				}
				if w.task != nil {
					ctx, cancel := context.WithCancel(context.Background())
					var wg sync.WaitGroup
					wg.Go(func() { w.task(ctx, n, term) })
					end = func() {
						cancel()
						wg.Wait()
					}
				}
			}
		case <-stop:
			return
		}
	}
}

// updateLinks connects the nodes that may talk to each other.
func (w *simCluster) updateLinks() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.nodes {
		for _, b := range w.nodes {
			if a == b || !a.up {
				continue
			}
			if b.up && !w.cut[[2]int{a.number, b.number}] && (w.admits == nil || w.admits(a, b) && w.admits(b, a)) {
				a.trans.Connect(b.trans.LocalAddr(), b.trans)
			} else {
				a.trans.Disconnect(raft.ServerAddress(b.id))
			}
		}
	}
}

func (w *simCluster) setCut(cut map[[2]int]bool) {
	w.mu.Lock()
	w.cut = cut
	w.mu.Unlock()
	w.updateLinks()
}

// crash simulates a power failure. It first disconnects the node and waits until Raft has resolved
// all futures, because Raft does not resolve them after a shutdown. Then it discards the unsynced
// data.
func (w *simCluster) crash(n *simNode) {
	w.mu.Lock()
	if !n.up {
		w.mu.Unlock()
		return
	}
	n.up = false
	n.log.off.Store(true)
	for _, o := range w.nodes {
		if o != n && o.up {
			o.trans.Disconnect(raft.ServerAddress(n.id))
		}
		n.trans.Disconnect(raft.ServerAddress(o.id))
	}
	w.mu.Unlock()
	for n.raft.State() == raft.Leader {
		time.Sleep(20 * time.Millisecond) // simulated time
	}
	if err := n.raft.Shutdown().Error(); err != nil {
		w.t.Error(err)
	}
	_ = n.parallel.Flush() // an append in progress is lost
	n.proposer.Shutdown()
	close(n.stop)
	n.wg.Wait()
	after := n.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 30 + w.rng.IntN(50), RNG: w.rng})
	if err := errors.Join(n.store.Close(), n.trans.Close()); err != nil {
		w.t.Error(err)
	}
	n.fs = after
}

const registerClients = 4

// run runs the simulation from start to finish.
func (w *simCluster) run() {
	for _, n := range w.nodes {
		w.start(n, true)
	}
	w.initialize()
	ctx, stop := context.WithCancel(w.t.Context())
	var clients sync.WaitGroup
	for i := range registerClients {
		clients.Go(func() {
			w.runRegisterClient(ctx, fmt.Sprintf("c%d", i), rand.New(rand.NewPCG(w.seed, 100+uint64(i))))
		})
	}
	clients.Go(func() { w.runSessionClient(ctx, rand.New(rand.NewPCG(w.seed, 200))) })
	for range 1 + w.rng.IntN(5) {
		w.fault()
	}
	// Liveness: once all faults are healed, every client must make progress.
	w.setCut(map[[2]int]bool{})
	for _, n := range w.nodes {
		if !n.up {
			w.start(n, false)
		}
	}
	w.requireProgress(registerClients, 5*time.Second)
	stop()
	clients.Wait()
	w.verify()
	for _, n := range w.nodes {
		w.crash(n)
	}
}

// requireProgress waits until the given number of clients have each started and completed a call.
func (w *simCluster) requireProgress(clients int, within time.Duration) {
	healed := time.Since(w.begun)
	served := func() int {
		w.hmu.Lock()
		defer w.hmu.Unlock()
		names := map[string]bool{}
		for _, e := range w.events {
			if e.Outcome == history.OK && e.Call >= healed && e.Token == "" {
				names[e.Client] = true
			}
		}
		return len(names)
	}
	for served() < clients {
		if time.Since(w.begun) > healed+within {
			w.t.Errorf("liveness: %d of %d clients had a call acknowledged within %v without a fault", served(),
				clients, within)
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// fault injects a random temporary fault.
func (w *simCluster) fault() {
	i := w.rng.IntN(3)
	n, hold := w.nodes[i], time.Duration(200+w.rng.IntN(1500))*time.Millisecond
	if w.rng.IntN(2) == 0 {
		for _, o := range w.nodes {
			if o.raft.State() == raft.Leader {
				n, i = o, o.number
			}
		}
	}
	if w.rng.IntN(3) == 0 { // make the fault coincide with a slow append
		n.log.hang.Store(w.rng.Int64N(int64(1500 * time.Millisecond)))
		time.Sleep(100 * time.Millisecond)
	}
	switch w.rng.IntN(6) {
	case 0, 1: // partition one node
		cut := map[[2]int]bool{}
		for o := range 3 {
			if o != i {
				cut[[2]int{i, o}], cut[[2]int{o, i}] = true, true
			}
		}
		w.setCut(cut)
	case 2: // break one link, in one or both directions
		o := (i + 1 + w.rng.IntN(2)) % 3
		cut := map[[2]int]bool{{i, o}: true}
		if w.rng.IntN(2) == 0 {
			cut[[2]int{o, i}] = true
		}
		w.setCut(cut)
	case 5: // one node can receive but not send
		w.setCut(map[[2]int]bool{{i, (i + 1) % 3}: true, {i, (i + 2) % 3}: true})
	case 3:
		w.crash(n)
	case 4: // crash all nodes in turn
		for _, o := range w.nodes {
			w.crash(o)
		}
	}
	time.Sleep(hold)
	w.setCut(map[[2]int]bool{})
	for _, o := range w.nodes {
		if !o.up {
			w.start(o, false)
		}
	}
	time.Sleep(time.Duration(100+w.rng.IntN(1200)) * time.Millisecond)
}

// initialize initializes the cluster, and creates a user and a vault.
func (w *simCluster) initialize() {
	for _, cmd := range simSetup(time.Now().UnixMilli()) {
		r, err := w.call(w.t.Context(), func(*fsm.Store) fsm.Command { return cmd })
		if err != nil || r.Code != fsm.CodeOK {
			w.t.Fatalf("set-up: %v, code %d", err, r.Code)
		}
	}
}

func (w *simCluster) requestID() [16]byte {
	w.hmu.Lock()
	defer w.hmu.Unlock()
	w.ids++
	return fsmtest.RequestID(time.Now().UnixMilli(), w.ids)
}

func (w *simCluster) record(e history.Event) {
	e.Return = time.Since(w.begun)
	w.hmu.Lock()
	defer w.hmu.Unlock()
	e.ID = len(w.events)
	w.events = append(w.events, e)
}

var errGaveUp = errors.New("gave up; nothing was proposed")

// call simulates a client request. It builds the command from the state of a node that may be the
// leader, and proposes it there. On failure it retries the same request on other nodes until the
// deadline.
func (w *simCluster) call(ctx context.Context, make func(store *fsm.Store) fsm.Command) (fsm.Result, error) {
	return w.callWithLimit(ctx, 1<<20, make)
}

// callWithLimit is like call, but gives up after the given number of failures.
func (w *simCluster) callWithLimit(
	ctx context.Context, most int, make func(store *fsm.Store) fsm.Command,
) (fsm.Result, error) {
	deadline := time.Now().Add(3 * time.Second)
	unknown := false
	for try := 0; ; try++ {
		if ctx.Err() != nil && try > 0 || try >= most || time.Now().After(deadline) {
			if unknown {
				return fsm.Result{}, &UnknownOutcomeError{Err: context.DeadlineExceeded}
			}
			return fsm.Result{}, errGaveUp
		}
		n := w.nodes[try%len(w.nodes)]
		w.mu.Lock()
		up, p, store := n.up, n.proposer, n.store
		w.mu.Unlock()
		if !up {
			time.Sleep(10 * time.Millisecond)
			continue
		}
		record, err := replica.EncodeRecord(make(store))
		if err != nil {
			w.t.Error(err)
			return fsm.Result{}, err
		}
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), 700*time.Millisecond)
		r, err := p.Propose(attempt, record, nil)
		cancel()
		var maybe *UnknownOutcomeError
		switch {
		case errors.As(err, &maybe):
			unknown = true
		case err != nil:
			time.Sleep(5 * time.Millisecond)
		case r.Code == fsm.CodeSuperseded || r.Code == fsm.CodeClock:
		default:
			return r, nil
		}
	}
}

// runRegisterClient writes secrets, with and without check-and-set, and reads them.
func (w *simCluster) runRegisterClient(ctx context.Context, client string, rng *rand.Rand) {
	seen := map[string]uint32{}
	for i := 0; ctx.Err() == nil; i++ {
		path := fmt.Sprintf("k%d", rng.IntN(3))
		e := history.Event{Client: client, Kind: history.Reveal, Key: "v/" + path, Call: time.Since(w.begun)}
		kind := rng.IntN(10)
		if kind < 5 {
			e = w.reveal(ctx, e, path, "")
		} else {
			e.Kind, e.Value = history.Put, fmt.Sprintf("%s-%d", client, i)
			cas := int64(-1)
			if kind >= 8 {
				e.Kind, e.CAS = history.CAS, seen[e.Key]
				cas = int64(e.CAS)
			}
			e = w.put(ctx, e, path, cas)
		}
		if e.Version != 0 {
			seen[e.Key] = e.Version
		}
		w.record(e)
		time.Sleep(time.Duration(40+rng.IntN(300)) * time.Millisecond)
	}
}

func (w *simCluster) put(ctx context.Context, e history.Event, path string, cas int64) history.Event {
	request := w.requestID()
	most := 1 << 20
	if len(e.Value)%2 == 0 {
		most = 3 // some clients give up early, which tests that a definite failure has no effect
	}
	r, err := w.callWithLimit(ctx, most, func(store *fsm.Store) fsm.Command {
		return simPut(store, request, path, e.Value, cas)
	})
	return simWritten(e, r, err)
}

// reveal reads a secret. If login is not empty, the read uses that login.
func (w *simCluster) reveal(ctx context.Context, e history.Event, path, login string) history.Event {
	rejected := false
	r, err := w.call(ctx, func(store *fsm.Store) (cmd fsm.Command) {
		cmd, rejected = simReveal(store, path, login)
		return cmd
	})
	return simReleased(e, r, rejected, err)
}

// runSessionClient repeatedly logs in, gives the token to two clients, and revokes the token while
// they are still using it.
func (w *simCluster) runSessionClient(ctx context.Context, rng *rand.Rand) {
	for n := 0; ctx.Err() == nil; n++ {
		name := fmt.Sprintf("s%d", n)
		request := w.requestID()
		if r, err := w.call(ctx, func(*fsm.Store) fsm.Command {
			return simLogin(request, name)
		}); err != nil || r.Code != fsm.CodeOK {
			continue
		}
		using, end := context.WithCancel(ctx)
		var users sync.WaitGroup
		for i := range 2 {
			rng := rand.New(rand.NewPCG(rng.Uint64(), uint64(i)))
			users.Go(func() {
				for using.Err() == nil {
					path := fmt.Sprintf("k%d", rng.IntN(3))
					e := history.Event{
						Client: name, Kind: history.UseOf, Key: "v/" + path, Token: name, Call: time.Since(w.begun),
					}
					w.record(w.reveal(using, e, path, name))
					time.Sleep(time.Duration(40+rng.IntN(300)) * time.Millisecond)
				}
			})
		}
		time.Sleep(time.Duration(100+rng.IntN(400)) * time.Millisecond)
		e := history.Event{Client: name, Kind: history.Revoke, Token: name, Call: time.Since(w.begun)}
		request = w.requestID()
		r, err := w.call(ctx, func(*fsm.Store) fsm.Command { return simLogout(request, name) })
		e = simEnded(e, r, err)
		w.record(e)
		time.Sleep(150 * time.Millisecond)
		end()
		users.Wait()
	}
}

// finalMembers returns the nodes that are members at the end.
func (w *simCluster) finalMembers() (list []*simNode) {
	for _, n := range w.nodes {
		if w.admits == nil || w.nodes[0] == n || w.admits(w.nodes[0], n) {
			list = append(list, n)
		}
	}
	return list
}

// verify waits until all nodes have applied the same index, and then runs all checks.
func (w *simCluster) verify() {
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		at := map[uint64]bool{}
		for _, n := range w.finalMembers() {
			at[n.store.Position().Index] = true
		}
		if len(at) == 1 {
			break
		}
		if time.Now().After(deadline) {
			w.t.Errorf("liveness: the replicas stay apart: %v", at)
			break
		}
	}
	var stores []*fsm.Store
	for _, n := range w.finalMembers() {
		stores = append(stores, n.store)
	}
	fsmtest.Check(w.t, stores...)
	w.calls = len(w.events)
	var violations []string
	w.linear, w.rejected, violations = simVerify(w.nodes[0].store, w.events)
	for _, v := range violations {
		w.t.Error(v)
	}
}
