package replica

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

type memoryLog struct{ *raft.InmemStore }

func (memoryLog) Prepare([]*raft.Log) (bool, error)         { return true, nil }
func (l memoryLog) StorePrepared(entries []*raft.Log) error { return l.StoreLogs(entries) }

// roundTrip is the time that a request takes in an idleCluster.
const roundTrip = time.Millisecond

// idleCluster is a cluster of three nodes that counts its messages.
type idleCluster struct {
	nodes               []*idleNode // the leader comes first
	heartbeats, appends atomic.Int64
}

type idleNode struct {
	*raft.InmemTransport
	cluster *idleCluster
	raft    *raft.Raft
	state   *applied
}

func (n *idleNode) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(args) {
		n.cluster.heartbeats.Add(1)
	} else {
		n.cluster.appends.Add(1)
	}
	time.Sleep(roundTrip)
	return n.InmemTransport.AppendEntries(id, to, args, resp)
}

// runIdle calls test in virtual time, with a cluster that has been idle for some seconds.
func runIdle(t *testing.T, test func(*testing.T, *idleCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := new(idleCluster)
		var servers []raft.Server
		for _, id := range []raft.ServerID{"a", "b", "c"} {
			address, trans := raft.NewInmemTransport(raft.ServerAddress(id))
			for _, other := range c.nodes {
				other.Connect(address, trans)
				trans.Connect(other.LocalAddr(), other.InmemTransport)
			}
			servers = append(servers, raft.Server{ID: id, Address: address})
			c.nodes = append(c.nodes, &idleNode{
				InmemTransport: trans, cluster: c, state: &applied{more: make(chan struct{}, 9)},
			})
		}
		for _, n := range c.nodes {
			config, err := RaftConfig(Config{ID: string(n.LocalAddr()), Logger: slog.New(slog.DiscardHandler)}, nil)
			if err != nil {
				t.Fatal(err)
			}
			store, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
			err = raft.BootstrapCluster(config, store, store, snaps, n, raft.Configuration{Servers: servers})
			if err != nil {
				t.Fatal(err)
			}
			log := NewParallelLog(memoryLog{store}, func(err error) { t.Error(err) })
			guard := NewAppendGuard(n, noSnapshot)
			n.raft, err = raft.NewRaft(config, n.state, log, store, snaps, log.WrapTransport(guard))
			if err != nil {
				t.Fatal(err)
			}
			log.SetRaft(n.raft)
			defer func() {
				if err := n.raft.Shutdown().Error(); err != nil {
					t.Error(err)
				}
			}()
		}
		time.Sleep(10 * time.Second)
		i := slices.IndexFunc(c.nodes, func(n *idleNode) bool { return n.raft.State() == raft.Leader })
		if i < 0 {
			t.Fatal("no node leads")
		}
		c.nodes[0], c.nodes[i] = c.nodes[i], c.nodes[0]
		test(t, c)
	})
}

// within fails the test if the future that start returns fails, or takes longer than limit.
func within(t *testing.T, limit time.Duration, start func() raft.Future) {
	t.Helper()
	began := time.Now()
	if err := start().Error(); err != nil || time.Since(began) > limit {
		t.Errorf("took %v, want at most %v; error: %v", time.Since(began), limit, err)
	}
}

// An idle leader sends each follower a heartbeat every 30 to 60 ms, and one append a second.
func TestIdleMessages(t *testing.T) {
	runIdle(t, func(t *testing.T, c *idleCluster) {
		const seconds, followers = 60, 2
		c.heartbeats.Store(0)
		c.appends.Store(0)
		time.Sleep(seconds * time.Second)
		if n := c.heartbeats.Load() / followers / seconds; n < 20 || n > 23 {
			t.Errorf("%d heartbeats a second to each follower, want about 22", n)
		}
		if n := c.appends.Load() / followers; n < seconds*3/4 || n > seconds {
			t.Errorf("%d appends to each follower in %d seconds, want about one a second", n, seconds)
		}
	})
}

// The first entry after an idle period commits in one round trip, and followers apply it without
// any extra delay.
func TestIdleLeaderCommitsAtOnce(t *testing.T) {
	runIdle(t, func(t *testing.T, c *idleCluster) {
		within(t, roundTrip, func() raft.Future { return c.nodes[0].raft.VerifyLeader() })
		within(t, 2*roundTrip-1, func() raft.Future { return c.nodes[0].raft.Apply([]byte("first"), 0) })
		time.Sleep(100*time.Millisecond + 2*roundTrip)
		for _, n := range c.nodes {
			if got := n.state.list(); got != "first" {
				t.Errorf("%s has applied %q", n.LocalAddr(), got)
			}
		}
	})
}

// Delaying empty AppendEntries requests must not keep an isolated leader from stepping down, and
// must not slow its shutdown.
func TestIdleLeaderStepsDown(t *testing.T) {
	runIdle(t, func(t *testing.T, c *idleCluster) {
		c.nodes[0].DisconnectAll()
		time.Sleep(400 * time.Millisecond)
		if c.nodes[0].raft.State() == raft.Leader {
			t.Error("the isolated node still leads")
		}
	})
	runIdle(t, func(t *testing.T, c *idleCluster) {
		within(t, 2*roundTrip, c.nodes[0].raft.Shutdown)
	})
}

func TestIdleLeaderTransfers(t *testing.T) {
	runIdle(t, func(t *testing.T, c *idleCluster) {
		within(t, 10*roundTrip, c.nodes[0].raft.LeadershipTransfer)
	})
}

// Periodic tasks that start at different times tick at the same moments, and each keeps its own
// interval.
func TestEveryRunsOnTheBeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 5 {
			time.Sleep(70 * time.Millisecond)
			began, n := time.Now(), 0
			for now := range Every(t.Context(), time.Second) {
				n++
				if early := time.Duration(n)*time.Second - now.Sub(began); early < 0 || early >= beat ||
					now.Sub(firstBeat)%beat != 0 {
					t.Errorf("tick %d came after %v", n, now.Sub(began))
				}
				if n == 3 {
					break
				}
			}
		}
	})
}
