package cluster

import (
	"context"
	"crypto"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/clock"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// TestSimClocks_Slow makes a minority of the voters faulty, in clusters of three and five voters
// with n1 as the leader. Each faulty voter has a wrong clock or is down. The test tries every
// minority and every combination of faults. Cluster time must stay correct, and the cluster must
// stay available.
func TestSimClocks_Slow(t *testing.T) {
	for _, size := range []int{3, 5} {
		for _, by := range []time.Duration{2 * time.Hour, 4 * time.Minute, -2 * time.Hour} {
			t.Run(fmt.Sprintf("%d voters, %v", size, by), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					w := newClockSim(t, size)
					for wrong := uint(1); wrong < 1<<size; wrong++ {
						for dead := range uint(1) << size {
							if wrong&dead == 0 && bits.OnesCount(wrong|dead) <= size/2 {
								w.wrongClocks(wrong, dead, by)
							}
						}
					}
				})
			})
		}
	}
}

// When all clocks have advanced, a bare majority of the voters is enough to move cluster time
// forward.
func TestSimClocksJump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newClockSim(t, 5)
		w.crash(w.nodes[3])
		w.crash(w.nodes[4])
		for _, n := range w.nodes {
			n.ahead.Store(int64(time.Hour))
		}
		if ahead := w.tick(); (ahead - time.Hour).Abs() > clock.MaxSkew {
			t.Errorf("cluster time has moved by %v", ahead)
		}
	})
}

// The time that a seal takes to sign neither fails a comparison nor counts as clock skew, and it
// does not hide real skew.
func TestSimClocksWithSlowSeals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newClockSim(t, 3)
		const s = time.Second
		for _, signing := range []time.Duration{0, 3 * s, 9 * s} {
			for _, c := range []struct {
				skew, step time.Duration // of the followers' clocks; the step affects only signed readings
				confirmed  bool
			}{{0, 0, true}, {s, 0, true}, {-s, 0, true}, {3 * s, 0, false}, {-3 * s, 0, false}, {0, time.Hour, false}} {
				leader := w.clocks(w.nodes[0])
				cl, _ := w.nodes[0].store.Cluster()
				leader.Fetch = func(ctx context.Context, id string, state []byte) (r fsm.ClockReading, err error) {
					r = fsm.ClockReading{Node: id, Time: time.Now().Add(c.skew).UnixMilli()}
					if len(state) > 0 {
						r.Time += c.step.Milliseconds()
						r.Signature, err = crypto.SignMessage(fsmtest.NodeKey(id), nil, r.Message(cl.ID, state),
							crypto.SHA256)
						replica.Pause(ctx, signing)
					}
					return r, errors.Join(err, ctx.Err())
				}
				w.tick() // an idle cluster would need a Leader (see newClockSim)
				state := w.nodes[0].store.ClockState()
				if got, err := leader.Compare(t.Context(), state); (err == nil && got.Confirmed()) != c.confirmed {
					t.Errorf("signing takes %v, %+v: %+v, %v", signing, c, got, err)
				}
			}
		}
	})
}

// A node's signed clock reading is bound to a cluster state, and the node signs only for the state
// that it currently has. Otherwise a leader could collect signed readings for a future state, and
// use those stale readings once it has created that state.
func TestSimClocksSignOwnStateOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newClockSim(t, 3)
		state := w.nodes[0].store.ClockState()
		if _, err := w.clocks(w.nodes[1]).Read(t.Context(), state); err != nil {
			t.Error(err)
		}
		state[len(state)-4]++
		if _, err := w.clocks(w.nodes[1]).Read(t.Context(), state); err == nil {
			t.Error("a follower has signed a state that is not its own")
		}
	})
}

// newClockSim starts a cluster whose leaders run clock.Task. n1 leads.
func newClockSim(t *testing.T, size int) *simCluster {
	w := newSimCluster(t, 1, size)
	w.taskOpens = true
	w.task = func(ctx context.Context, n *simNode, term uint64) {
		// Passing a nil Leader to NewTerm is safe. The clock task uses the Leader only to advance
		// the time of an idle cluster, and this cluster is never idle.
		d := clock.NewTask(w.clocks(n), n.proposer, NewTerm(nil, term, nil), func(to string) {
			n.transferTo(raft.ServerID(to))
		})
		if d.Open(ctx) == nil {
			d.Run(ctx)
		}
	}
	for _, n := range w.nodes {
		w.start(n, true)
		t.Cleanup(func() { w.crash(n) })
	}
	w.makeFirstLeader()
	b := fsmtest.Builder{Time: time.Now().UnixMilli()}
	founding := []fsm.Command{b.Genesis()}
	founding[0].Body.(*fsm.Genesis).Level = fsm.HighestLevel
	for _, n := range w.nodes[1:] {
		id := string(n.id)
		token, key := fsmtest.HashOf(id), fsmtest.Key(id)
		for _, body := range []fsm.Body{
			&fsm.JoinTokenPut{JoinToken: fsm.JoinToken{
				Hash: token, Node: id, Fingerprint: fsmtest.Fingerprint(id), Expires: b.Now() + 60_000,
			}},
			&fsm.MemberJoin{Token: token, Member: fsm.Member{
				ID: id, PeerAddr: id + ":1", Key: key, SealKind: "pkcs11", Level: fsm.HighestLevel,
			}},
			&fsm.MemberApprove{ID: id, Key: key, MAC: []byte("mac")},
		} {
			founding = append(founding, b.Command("node/"+id, "test", id, body))
		}
	}
	for _, cmd := range founding {
		if r, err := w.call(t.Context(), func(*fsm.Store) fsm.Command {
			return cmd
		}); err != nil || r.Code != fsm.CodeOK {
			t.Fatalf("%T: %v, code %d", cmd.Body, err, r.Code)
		}
	}
	if err := w.nodes[0].raft.AddVoter("n1", "n1", 0, 0).Error(); err != nil { // the configuration entry tells the state machine who the voters are
		t.Fatal(err)
	}
	return w
}

// transferTo makes one attempt to transfer leadership. Callers retry.
func (n *simNode) transferTo(to raft.ServerID) {
	n.raft.LeadershipTransferToServer(to, raft.ServerAddress(to))
}

func (w *simCluster) makeFirstLeader() {
	for range 100 {
		if w.nodes[0].raft.State() == raft.Leader {
			return
		}
		for _, n := range w.nodes[1:] {
			if n.raft.State() == raft.Leader {
				n.transferTo("n1")
			}
		}
		time.Sleep(200 * time.Millisecond) // simulated time
	}
	w.t.Fatal("n1 does not lead")
}

// clocks returns the clock monitor of node n. When the monitor polls the other nodes, those with
// wrong clocks respond first, and dead nodes never respond.
func (w *simCluster) clocks(n *simNode) *clock.Monitor {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := clock.NewMonitor(&replica.Replica{
		Config: Config{ID: string(n.id), Clock: n.now}, Log: w.log, Store: n.store, Raft: n.raft,
	})
	c.Sign = func(_ context.Context, message []byte) ([]byte, error) {
		return crypto.SignMessage(fsmtest.NodeKey(string(n.id)), nil, message, crypto.SHA256)
	}
	c.Fetch = func(ctx context.Context, id string, state []byte) (fsm.ClockReading, error) {
		other := w.nodes[slices.IndexFunc(w.nodes, func(o *simNode) bool { return string(o.id) == id })]
		w.mu.Lock()
		up := other.up
		w.mu.Unlock()
		if !up {
			<-ctx.Done()
			return fsm.ClockReading{}, errors.New("no answer")
		}
		r, err := w.clocks(other).Read(ctx, state)
		if other.ahead.Load() == 0 {
			replica.Pause(ctx, time.Duration(1+rand.IntN(20))*time.Millisecond)
		}
		return r, err
	}
	return c
}

// tick commits an entry, and returns how far cluster time is ahead of the true time.
func (w *simCluster) tick() time.Duration {
	for range 5 {
		r, err := w.call(w.t.Context(), func(*fsm.Store) fsm.Command { return replica.NodeCommand("n1", &fsm.Tick{}) })
		if err == nil {
			return time.Until(time.UnixMilli(r.Time))
		}
	}
	w.t.Fatal("liveness: nothing commits")
	return 0
}

// wrongClocks temporarily skews some nodes' clocks and stops other nodes. The wrong and dead
// arguments are bit masks with one bit per node.
func (w *simCluster) wrongClocks(wrong, dead uint, by time.Duration) {
	w.makeFirstLeader()
	w.tick()
	for i, n := range w.nodes {
		if dead>>i&1 == 1 {
			w.crash(n)
		}
		if wrong>>i&1 == 1 {
			n.ahead.Store(int64(by))
		}
	}
	if ahead := w.tick(); ahead > clock.MaxSkew {
		w.t.Fatalf("wrong clocks %05b, dead %05b: cluster time is %v ahead", wrong, dead, ahead)
	}
	time.Sleep(clock.CheckInterval + 2*clock.ReadTimeout) // simulated time
	if ahead := w.tick(); ahead.Abs() > clock.MaxSkew {
		w.t.Fatalf("wrong clocks %05b, dead %05b: after a comparison, cluster time is off by %v", wrong, dead, ahead)
	}
	for _, n := range w.nodes {
		n.ahead.Store(0)
		if !n.up {
			w.start(n, false)
		}
	}
}
