package cluster_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/fsm"
)

// stopped is the data directory of a stopped node, opened in the same way as by the `hizod recover`
// command.
type stopped struct {
	*recovery.Offline
	close func()
}

// offline opens the data directory of a stopped node in the same way as the `hizod recover`
// command.
func offline(t *testing.T, n *clustertest.Node) stopped {
	t.Helper()
	s, err := software.Open(filepath.Join(n.Dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	o, err := recovery.OpenOffline(t.Context(), n.ID, filepath.Join(n.Dir, "data"), s, nil)
	if err != nil {
		t.Fatalf("open %s: %v", n.ID, err)
	}
	end := sync.OnceFunc(func() {
		if err := errors.Join(o.Close(), s.Close()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(end)
	return stopped{o, end}
}

// lie forges a recovery report so that it claims a shorter log.
func lie(t *testing.T, report string) string {
	t.Helper()
	const prefix = "hizorecover1_"
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(report, prefix))
	said := map[string]any{}
	if err == nil {
		err = json.Unmarshal(b, &said)
	}
	said["LastIndex"] = 1
	if b, err2 := json.Marshal(said); errors.Join(err, err2) == nil {
		return prefix + base64.RawURLEncoding.EncodeToString(b)
	}
	t.Fatal(err)
	return ""
}

func note(c *clustertest.Cluster, i int) {
	c.T.Helper()
	c.Must(fsm.Command{Principal: "user/alice", Audits: []fsm.Audit{{
		Action: "list", Resource: fmt.Sprintf("vaults/%d", i), Decision: fsm.Allowed,
	}}})
}

// Three of five nodes are lost. The survivor with the newest log becomes the only voter, and writes
// an audit record of the recovery. Key holders unseal it. The other survivor follows it, and gets
// the new root key when the key shares are redistributed. No record that either survivor had is
// lost. A lost node that comes back is no longer a member.
func TestRecoverFromLostQuorum_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 5})
	all := slices.Clone(c.Nodes)
	for i := range 20 {
		note(c, i)
	}
	// Only n1 and n2 survive. n2 lacks the last records, which n1, n3 and n4 acknowledged.
	newest, other, lost := all[0], all[1], all[2:]
	c.Stop(other)
	for i := 20; i < 40; i++ {
		note(c, i)
	}
	c.Await("the log to arrive", func() bool { return newest.Store().Position() == c.Leader().Store().Position() })
	before, _ := newest.Store().Cluster()
	for _, n := range append(lost, newest) {
		c.Kill(n)
	}

	behind := offline(t, other)
	ahead := offline(t, newest)
	if f := ahead.State; f.Node != "n1" || len(f.Voters) != 5 || len(f.Members) != 5 ||
		f.LastIndex <= behind.State.LastIndex {
		t.Fatalf("found %+v, and on the other %+v", f, behind.State)
	}
	reportOf := func(o stopped) string {
		t.Helper()
		text, err := o.Report(time.Now())
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	good := recovery.Request{
		Reports: []string{reportOf(behind)}, Abandon: []string{"n3", "n4", "n5"}, By: "alice", Reason: "fire in hall 2",
		Now: time.Now(),
	}
	ofLost := offline(t, lost[0])
	for what, step := range map[string]struct {
		on     stopped
		change func(*recovery.Request)
		want   error
	}{
		"another log is newer": {
			behind, func(r *recovery.Request) { r.Reports = []string{reportOf(ahead)} }, recovery.ErrNotNewest,
		},
		"a member is not named": {ahead, func(r *recovery.Request) { r.Abandon = r.Abandon[1:] }, recovery.ErrPlan},
		"a majority is left": {ahead, func(r *recovery.Request) {
			r.Reports, r.Abandon = append(r.Reports, reportOf(ofLost)), r.Abandon[1:]
		}, recovery.ErrQuorumIntact},
		"nobody is abandoned": {ahead, func(r *recovery.Request) { r.Abandon = nil }, recovery.ErrPlan},
		"a non-member is abandoned": {
			ahead, func(r *recovery.Request) { r.Abandon = append(r.Abandon, "n9") }, recovery.ErrPlan,
		},
		"a survivor is abandoned": {
			ahead, func(r *recovery.Request) { r.Abandon = append(r.Abandon, "n2") }, recovery.ErrPlan,
		},
		"nobody says who": {ahead, func(r *recovery.Request) { r.By = "" }, recovery.ErrPlan},
		"a report of this node": {
			ahead, func(r *recovery.Request) { r.Reports = []string{reportOf(ahead)} }, recovery.ErrReport,
		},
		"a report of yesterday": {
			ahead, func(r *recovery.Request) { r.Now = r.Now.Add(24 * time.Hour) }, recovery.ErrPlan,
		},
		"a report of tomorrow": {
			ahead, func(r *recovery.Request) { r.Now = r.Now.Add(-24 * time.Hour) }, recovery.ErrPlan,
		},
		"a report that is changed": {
			ahead, func(r *recovery.Request) { r.Reports[0] = strings.ToUpper(r.Reports[0]) }, recovery.ErrReport,
		},
		"a report that lies": {
			ahead, func(r *recovery.Request) { r.Reports[0] = lie(t, r.Reports[0]) }, recovery.ErrReport,
		},
		"a report cut short": {
			ahead, func(r *recovery.Request) { r.Reports[0] = r.Reports[0][:40] }, recovery.ErrReport,
		},
	} {
		req := good
		req.Reports, req.Abandon = slices.Clone(good.Reports), slices.Clone(good.Abandon)
		step.change(&req)
		if _, err := step.on.Plan(req); !errors.Is(err, step.want) {
			t.Errorf("%s: %v, want %v", what, err, step.want)
		}
	}
	plan, err := ahead.Plan(good)
	if err != nil {
		t.Fatal(err)
	}
	// Simulate two crashes. After a crash that follows Begin, the node does not start, and the
	// recovery can be resumed. After a second crash, just before the recovery is marked as
	// complete, it can be resumed again.
	end := ahead.State
	if err := ahead.Begin(t.Context(), plan, time.Now()); err != nil {
		t.Fatal(err)
	}
	ahead.close()
	if err := c.TryRestart(newest); !errors.Is(err, recovery.ErrUnfinished) {
		t.Errorf("the node starts on half a recovery: %v", err)
	}
	ahead = offline(t, newest)
	begun := ahead.Unfinished()
	if begun == nil || begun.Code != plan.Code || len(begun.Lost) != 3 || begun.Lost[0].PeerAddr != lost[0].Addr() {
		t.Fatalf("the plan that was begun: %+v, it was %+v", begun, plan)
	}
	if err := ahead.Finish(t.Context(), ""); !errors.Is(err, recovery.ErrPlan) ||
		ahead.State.LastIndex != end.LastIndex {
		t.Errorf("it goes on although nobody confirmed it: %v", err)
	}
	for range 2 {
		if err := ahead.Finish(t.Context(), begun.Code); err != nil {
			t.Fatal(err)
		}
	}
	for _, o := range []stopped{ahead, behind, ofLost} {
		o.close()
	}
	// An operator might believe that the recovery failed, and retry it on the other survivor. That
	// would create two leaders, so the recovered node must reject any step of a second recovery.
	ahead = offline(t, newest)
	if _, err := ahead.Report(time.Now()); !errors.Is(err, recovery.ErrRecoveredHere) {
		t.Errorf("a node that goes on alone reports to another one: %v", err)
	}
	if _, err := ahead.Plan(good); !errors.Is(err, recovery.ErrRecoveredHere) {
		t.Errorf("it is recovered twice: %v", err)
	}
	ahead.close()

	c.Nodes = []*clustertest.Node{newest, other}
	c.Restart(newest)
	c.Await("the abandoned nodes to be removed", func() bool {
		// The member count alone does not show that the recovery is complete: it is also briefly 2
		// while the node replays its log. So also wait for the recovery record.
		_, ok := newest.Store().Recovery()
		return ok && newest.IsLeader() && len(newest.Store().Members()) == 2
	})
	if r, ok := newest.Store().Recovery(); !ok || r.Recovered.By != "alice" || r.Recovered.LastIndex != end.LastIndex ||
		r.Recovered.LastTerm != end.LastTerm {
		t.Errorf("the recovery in the state: %+v", r)
	}
	if !audited(t, newest, func(r fsm.AuditRecord) bool {
		return r.Action == "recover" && r.Principal == "node/n1" &&
			strings.HasPrefix(r.Detail, fmt.Sprintf("abandoned=n3,n4,n5 survivors=n2 last_index=%d", end.LastIndex)) &&
			strings.HasSuffix(r.Detail, `by="alice" reason="fire in hall 2"`)
	}) {
		t.Error("the recovery is not on record")
	}
	for i := range 40 {
		if !audited(t, newest, func(r fsm.AuditRecord) bool { return r.Resource == fmt.Sprintf("vaults/%d", i) }) {
			t.Errorf("record %d, which was acknowledged, is lost", i)
		}
	}
	// The survivor cannot auto-unseal, because the lost nodes held too many of the root key's
	// shares.
	if s := newest.Status(); !s.Sealed {
		t.Error("the survivor unsealed itself with one share of three")
	}
	for _, share := range c.Shares[:2] {
		if _, err := newest.Keys().SubmitShare(t.Context(), text(t, share)); err != nil {
			t.Fatal(err)
		}
	}
	c.Await("the survivor to be unsealed", func() bool { return !newest.Status().Sealed })
	if cl, _ := newest.Store().Cluster(); cl.RootGeneration != before.RootGeneration {
		t.Errorf("the root was rotated before the other survivor is back")
	}
	note(c, 40)

	c.Restart(other) // starts sealed, with the old five-node configuration and without the last records
	c.AwaitReady()
	cl, _ := newest.Store().Cluster()
	if cl.RootGeneration != before.RootGeneration+1 || cl.Deal <= before.Deal {
		t.Errorf("root generation %d, node set %d: they were %d and %d", cl.RootGeneration, cl.Deal,
			before.RootGeneration, before.Deal)
	}
	if !audited(t, other, func(r fsm.AuditRecord) bool { return r.Resource == "vaults/40" }) {
		t.Error("the other survivor lacks what was written after the recovery")
	}

	// A lost node returns with its old disk. It is not a member, and gets no votes and no shares.
	stale := lost[0]
	position := ofLost.State.LastIndex
	err = c.TryRestart(stale)
	if err == nil {
		c.Nodes = append(c.Nodes, stale)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		for _, share := range c.Shares[:2] {
			_, err = stale.Keys().SubmitShare(ctx, text(t, share))
		}
		if s := stale.Status(); err == nil || !s.Sealed || s.IsLeader || s.Applied > position {
			t.Errorf("the node that was abandoned: sealed %t, leads %t, applied %d (%d before), %v", s.Sealed,
				s.IsLeader, s.Applied, position, err)
		}
	}
	t.Logf("it says: %v", err)
}

// recovered runs a recovery on the surviving node, and starts the node.
func recovered(t *testing.T, c *clustertest.Cluster, keep *clustertest.Node, abandon []string) {
	t.Helper()
	o := offline(t, keep)
	p, err := o.Plan(recovery.Request{Abandon: abandon, By: "alice", Reason: "fire"})
	if err == nil {
		err = o.Apply(t.Context(), p, time.Now())
	}
	if err != nil {
		t.Fatal(err)
	}
	o.close()
	c.Nodes = []*clustertest.Node{keep}
	c.Restart(keep)
	c.Await("the recovery on record, and the lost ones removed", func() bool {
		_, ok := keep.Store().Recovery()
		return ok && keep.IsLeader() && len(keep.Store().Members()) == 1
	})
}

// Quorum was lost while a node was being removed, so the removal is in the survivor's log but was
// never applied.
func TestRecoverBehindAnUnappliedRemoval(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 3})
	keep := c.Leader()
	var lost []string
	for _, n := range slices.Clone(c.Nodes) {
		if n != keep {
			lost = append(lost, n.ID)
		}
	}
	removal := keep.OwnCommand(&fsm.MemberRemove{ID: lost[0]},
		fsm.Audit{Action: fsm.ActionRemove, Resource: "node/" + lost[0], Decision: fsm.Allowed})
	killAndAppend(t, c, keep, removal)
	recovered(t, c, keep, lost)
}

// The only survivor is a non-voter. A non-voter may recover the cluster only if the voters have
// lost their quorum.
func TestRecoverOnANodeWithoutAVote(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 3})
	voters := slices.Clone(c.Nodes)
	n := c.Add()
	n.NonVoter = true
	c.Join(n)
	c.Approve(n.ID)
	c.Await("the fourth node to be unsealed and to have it all", func() bool {
		return n.Initialized() && !n.Status().Sealed && n.Store().Position() == c.Leader().Store().Position()
	})
	// Stop the leader last. If it stopped first, the other voters would elect a new leader. That
	// leader would append an entry, which the non-voter might not receive.
	leader := c.Leader()
	for _, m := range voters {
		if m != leader {
			c.Stop(m)
		}
	}
	c.Await("the fourth node to have the leader's log", func() bool {
		return n.Status().LastIndex == leader.Status().LastIndex
	})
	c.Kill(leader)
	c.Stop(n)
	var reports []string
	for _, m := range voters[:2] {
		v := offline(t, m)
		text, err := v.Report(time.Now())
		if err != nil {
			t.Fatal(err)
		}
		reports = append(reports, text)
		v.close()
	}
	o := offline(t, n)
	if _, err := o.Plan(recovery.Request{
		Reports: reports, Abandon: []string{voters[2].ID}, By: "alice", Reason: "fire", Now: time.Now(),
	}); !errors.Is(err, recovery.ErrQuorumIntact) {
		t.Errorf("two of three voters are left: %v", err)
	}
	o.close()
	recovered(t, c, n, []string{voters[0].ID, voters[1].ID, voters[2].ID})
}

// killAndAppend kills all nodes, and appends an entry with the commands to the Raft log of n.
func killAndAppend(t *testing.T, c *clustertest.Cluster, n *clustertest.Node, commands ...fsm.Command) {
	t.Helper()
	store := c.Leader().Store()
	for _, n := range c.Nodes {
		c.Kill(n)
	}
	entry := fsm.Entry{Time: store.Time()}
	for _, cmd := range commands {
		entry.Records = append(entry.Records, fsm.EncodeCommand(cmd))
	}
	logs, err := logstore.Open(filepath.Join(n.Dir, "data", "raft.db"), logstore.Config{})
	if err != nil {
		t.Fatal(err)
	}
	index, err := logs.LastIndex()
	var last raft.Log
	if err = errors.Join(err, logs.GetLog(index, &last)); err != nil {
		t.Fatal(err)
	}
	next := &raft.Log{Index: index + 1, Term: last.Term, Type: raft.LogCommand, Data: fsm.EncodeEntry(entry)}
	if err := errors.Join(logs.StoreLog(next), logs.Close()); err != nil {
		t.Fatal(err)
	}
}
