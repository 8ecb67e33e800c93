package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// simCleanUp is how long a member must be unreachable before the leader removes it. The simulation
// in this file partitions a five-node cluster repeatedly, sometimes for less than this timeout and
// sometimes for longer.
const simCleanUp = 4 * time.Second

func TestSimCleanUp_Slow(t *testing.T) {
	var mu sync.Mutex
	removed := 0
	t.Cleanup(func() {
		t.Logf("%d seeds from %d: %d members removed", *simSeeds, *simSeed, removed)
	})
	for i := range *simSeeds {
		seed := *simSeed + uint64(i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				v := &cleanUpSim{
					simCluster: newSimCluster(t, seed, 5), partitionedSince: map[[2]int]time.Time{},
					lastPartition: map[[2]int]partition{},
				}
				v.task, v.admits = v.runLeaderTask, v.isMember
				v.run()
				mu.Lock()
				defer mu.Unlock()
				removed += v.removed
			})
		})
	}
}

// cleanUpSim is a simulated cluster whose leader automatically removes unreachable members. The
// first node is never partitioned for long, so it is still a member at the end.
type cleanUpSim struct {
	*simCluster
	partitionedSince map[[2]int]time.Time // start of the current partition, by pair of nodes
	lastPartition    map[[2]int]partition // most recent healed partition, by pair of nodes
	initialized      bool
	removed          int
}

// isMember reports whether node `of` is a member according to the state of node `at`. The
// simulation uses it to reject connections from non-members, as the real transport does.
func (v *cleanUpSim) isMember(at, of *simNode) bool {
	if _, founded := at.store.Cluster(); !founded || !at.up {
		return true
	}
	members := at.store.Members()
	if len(members) < 2 {
		return true // the cluster is still being initialized
	}
	for _, m := range members {
		if m.ID == string(of.id) {
			return true
		}
	}
	return false
}

func (v *cleanUpSim) canReach(a, b *simNode) bool {
	return a.up && b.up && !v.cut[[2]int{a.number, b.number}] && !v.cut[[2]int{b.number, a.number}]
}

// monitor tracks how long each pair of nodes has been partitioned, connects the nodes that consider
// each other members, and checks that three voters remain.
func (v *cleanUpSim) monitor(ctx context.Context) {
	for ctx.Err() == nil {
		v.mu.Lock()
		for _, a := range v.nodes {
			for _, b := range v.nodes {
				pair := [2]int{a.number, b.number}
				if v.canReach(a, b) {
					if since, known := v.partitionedSince[pair]; known {
						v.lastPartition[pair] = partition{since, time.Now()}
					}
					delete(v.partitionedSince, pair)
				} else if _, known := v.partitionedSince[pair]; !known {
					v.partitionedSince[pair] = time.Now()
				}
			}
			if a.up && v.initialized && len(v.votersAt(a)) < membership.MinVotersAfterCleanUp {
				v.t.Errorf("%s knows %v as the voters", a.id, v.votersAt(a))
			}
		}
		v.mu.Unlock()
		v.updateLinks()
		time.Sleep(50 * time.Millisecond)
	}
}

func (v *cleanUpSim) votersAt(n *simNode) (ids []string) {
	for _, s := range n.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// runLeaderTask stands in for the health and reconcile tasks of membership.Manager.
func (v *cleanUpSim) runLeaderTask(ctx context.Context, n *simNode, term uint64) {
	health := &membership.HealthTracker{Probe: func(ctx context.Context, id string) (uint64, error) {
		for _, o := range v.nodes {
			v.mu.Lock()
			reached, store := string(o.id) == id && v.canReach(n, o), o.store
			v.mu.Unlock()
			if reached {
				return store.Position().Index, nil
			}
		}
		select { // simulate an RPC that gets no response
		case <-ctx.Done():
		case <-time.After(300 * time.Millisecond):
		}
		return 0, errors.New("silent")
	}}
	health.Reset()
	for ctx.Err() == nil {
		var ids []string
		members := n.store.Members()
		for _, m := range members {
			if m.ID != string(n.id) {
				ids = append(ids, m.ID)
			}
		}
		health.Poll(ctx, ids, n.store.Position().Index)
		settings, _ := n.store.Membership()
		e := &membership.VoterPlanner{
			Self: string(n.id), Members: members, Servers: map[string]raft.ServerSuffrage{}, Settled: true,
			Settings: settings, Health: health, Now: time.Now(),
		}
		for _, s := range n.raft.GetConfiguration().Configuration().Servers {
			e.Servers[string(s.ID)] = s.Suffrage
		}
		if members != nil {
			v.applyChange(ctx, n, term, e.NextChange())
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (v *cleanUpSim) applyChange(ctx context.Context, n *simNode, term uint64, c membership.VoterChange) {
	switch c.Step {
	case membership.StepRemoveServer:
		_ = n.raft.RemoveServer(raft.ServerID(c.ID), 0, time.Second).Error()
	case membership.StepCleanUp:
		v.checkRemoval(n, c.ID)
		m, _ := n.store.Member(c.ID)
		record, err := replica.EncodeRecord(fsm.Command{
			Principal: "node/" + string(n.id), Term: term,
			Reads: []fsm.Read{{
				Object: fsm.ObjMember(c.ID), Index: m.Changed,
			}, {Object: fsm.ObjMembership, Index: n.store.Index(fsm.ObjMembership)}},
			Body:   &fsm.MemberRemove{ID: c.ID},
			Audits: []fsm.Audit{{Action: "cluster.remove", Resource: "node/" + c.ID, Decision: fsm.Allowed}},
		})
		if err != nil {
			v.t.Error(err)
			return
		}
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = n.proposer.Propose(ctx, record, nil)
	case membership.StepNone, membership.StepAddNonvoter, membership.StepPromote, membership.StepDemote,
		membership.StepTransferLeadership:
	}
}

// partition is an interval during which two nodes could not reach each other.
type partition struct{ since, until time.Time }

// checkRemoval is called when leader n removes the member id as unreachable. It fails the test if n
// could have reached that member within the last simCleanUp.
func (v *cleanUpSim) checkRemoval(n *simNode, id string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, o := range v.nodes {
		if string(o.id) != id {
			continue
		}
		const grain = 200 * time.Millisecond
		const unheard = 300*time.Millisecond + grain // a call that began before the partition healed can still time out
		pair := [2]int{n.number, o.number}
		since, apart := v.partitionedSince[pair]
		if last := v.lastPartition[pair]; !apart && time.Since(last.until) <= unheard {
			since, apart = last.since, true
		}
		if !apart || time.Since(since) < simCleanUp-grain {
			v.t.Errorf("%s removes %s, which it could reach until %v ago", n.id, id, time.Since(since))
		}
	}
}

// populate adds all nodes as members, and enables the clean-up of dead members.
func (v *cleanUpSim) populate() {
	v.initialize()
	b := fsmtest.Builder{Time: time.Now().UnixMilli()}
	commands := make([]fsm.Command, 0, 16)
	for _, n := range v.nodes[1:] {
		id := string(n.id)
		commands = append(commands,
			b.Command(simPrincipal, "join-token", id, &fsm.JoinTokenPut{JoinToken: fsm.JoinToken{
				Hash: fsmtest.HashOf("join " + id), Node: id, Fingerprint: fsmtest.Fingerprint(id),
				Expires: time.Now().Add(time.Hour).UnixMilli(),
			}}),
			b.Command("node/"+id, "join", id, &fsm.MemberJoin{
				Token: fsmtest.HashOf("join " + id), Member: fsm.Member{
					ID: id, PeerAddr: id, Key: fsmtest.Key(id), SealKind: "pkcs11",
				},
			}),
			b.Command(simPrincipal, "approve", id, &fsm.MemberApprove{ID: id, Key: fsmtest.Key(id), MAC: []byte("m")}))
	}
	commands = append(commands, b.Command(simPrincipal, "configure", "", &fsm.MembershipSet{
		Membership: fsm.Membership{Stabilize: 1, CleanUpAfter: simCleanUp.Milliseconds()},
	}))
	for _, cmd := range commands {
		r, err := v.call(v.t.Context(), func(*fsm.Store) fsm.Command { return cmd })
		if err != nil || r.Code != fsm.CodeOK {
			v.t.Fatalf("set-up: %T: %v, code %d", cmd.Body, err, r.Code)
		}
	}
}

func (v *cleanUpSim) run() {
	pin, task := v.admits, v.task
	v.simCluster.admits, v.simCluster.task = nil, nil // no membership checks yet, because no node is a member
	for _, n := range v.nodes {
		v.start(n, true)
	}
	v.populate()
	for _, n := range v.nodes {
		v.crash(n)
	}
	v.simCluster.admits, v.simCluster.task, v.initialized = pin, task, true
	for _, n := range v.nodes {
		v.start(n, false)
	}
	ctx, stop := context.WithCancel(v.t.Context())
	var others sync.WaitGroup
	others.Go(func() { v.monitor(ctx) })
	for i := range 3 {
		others.Go(func() {
			v.runRegisterClient(ctx, fmt.Sprintf("c%d", i), rand.New(rand.NewPCG(v.seed, 100+uint64(i))))
		})
	}
	for range 5 {
		v.injectFault()
	}
	time.Sleep(5 * time.Second)
	v.requireProgress(3, 3*time.Second)
	stop()
	others.Wait()
	v.verify()
	v.removed = len(v.nodes) - len(v.nodes[0].store.Members())
	for _, n := range v.nodes {
		v.crash(n)
	}
}

// injectFault temporarily partitions or kills one or two nodes, or makes one node's network flap.
func (v *cleanUpSim) injectFault() {
	hold := time.Duration(500+v.rng.IntN(9000)) * time.Millisecond
	first := 1 + v.rng.IntN(4)
	out := map[int]bool{first: true}
	if v.rng.IntN(2) == 0 {
		out[1+v.rng.IntN(4)] = true
	}
	cut := map[[2]int]bool{}
	for _, a := range v.nodes {
		for _, b := range v.nodes {
			if out[a.number] != out[b.number] {
				cut[[2]int{a.number, b.number}] = true
			}
		}
	}
	switch v.rng.IntN(4) {
	case 0, 1:
		v.setCut(cut)
		time.Sleep(hold)
	case 2:
		for number := range out {
			v.crash(v.nodes[number])
		}
		time.Sleep(hold)
	case 3: // flapping: the node is never unreachable long enough to be removed
		for end := time.Now().Add(hold); time.Now().Before(end); {
			v.setCut(cut)
			time.Sleep(simCleanUp / 2)
			v.setCut(map[[2]int]bool{})
			time.Sleep(simCleanUp / 2)
		}
	}
	v.setCut(map[[2]int]bool{})
	for _, n := range v.nodes {
		if !n.up {
			v.start(n, false)
		}
	}
	time.Sleep(time.Duration(500+v.rng.IntN(2000)) * time.Millisecond)
}
