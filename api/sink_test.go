package api_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

const (
	sinkToken  = "sink-canary-7f3a"
	sinkSecond = 20 * time.Millisecond
)

// sinkLab is a cluster with a fake audit receiver whose faults the test controls. The tests of
// package sink use real receivers.
type sinkLab struct {
	*apitest.Cluster

	mu         sync.Mutex
	fault      func(sink.Batch) error
	got        map[uint64][]sink.Record // received records by sequence number, including duplicates
	heartbeats int
}

func (l *sinkLab) Send(_ context.Context, b sink.Batch) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fault != nil {
		if err := l.fault(b); err != nil {
			return err
		}
	}
	for _, r := range b.Records {
		l.got[r.Seq] = append(l.got[r.Seq], r)
	}
	if b.Checkpoint != nil {
		l.heartbeats++
	}
	return nil
}

type labSender func(context.Context, sink.Batch) error

func (s labSender) Send(ctx context.Context, b sink.Batch) error { return s(ctx, b) }
func (labSender) Close() error                                   { return nil }

func newSinkLab(t *testing.T, opts clustertest.Options) *sinkLab {
	t.Parallel()
	l := &sinkLab{got: make(map[uint64][]sink.Record)}
	kinds := map[string]sink.Kind{
		"lab": func(s sink.Settings) (sink.Sender, error) {
			if string(s.Credential.Reveal()) != sinkToken {
				return nil, errors.New("wrong token")
			}
			return labSender(l.Send), nil
		},
		"hangs": func(sink.Settings) (sink.Sender, error) {
			return labSender(func(ctx context.Context, _ sink.Batch) error { <-ctx.Done(); return ctx.Err() }), nil
		},
	}
	engines := make(map[string]*sink.Engine)
	opts.LeaderTasks = func(id string) []cluster.LeaderTask {
		engines[id] = sink.New(sink.Config{Kinds: kinds, Second: sinkSecond, OpenPrivate: gate.OpenPrivate})
		return []cluster.LeaderTask{engines[id].RunLeaderTask}
	}
	l.Cluster = apitest.Start(t, apitest.Options{
		StableLeader: true,
		Options:      opts, Configure: func(c *api.Config) { c.Sinks = engines[c.Node.ID()] },
	})
	return l
}

func labSink(kind string, now bool) *hizov1.PutSinkRequest {
	return &hizov1.PutSinkRequest{Sink: &hizov1.Sink{Name: kind, Kind: kind}, Credential: []byte(sinkToken), Now: now}
}

// ends returns a function that checks that a call's error has the given reason.
func (l *sinkLab) ends(reason string) func(any, error) {
	return func(_ any, err error) {
		l.T.Helper()
		if apitest.Reason(err) != reason {
			l.T.Fatalf("got %v, want %q", err, reason)
		}
	}
}

func (l *sinkLab) fail(fault func(sink.Batch) error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fault = fault
}

func (l *sinkLab) copies(seq uint64) []sink.Record {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.got[seq]
}

// write adds n audit records at once, and returns the sequence number of the first.
func (l *sinkLab) write(n int) uint64 {
	return l.Must(fsm.Command{
		Principal: "user/x", Audits: slices.Repeat([]fsm.Audit{{Action: "whoami", Decision: fsm.Allowed}}, n),
	}).Audit
}

// missing waits until the sink's replicated cursor reaches the end of the audit log, and lists the
// records that the receiver lacks.
func (l *sinkLab) missing() (list []uint64) {
	l.T.Helper()
	store, size := l.Leader().Store(), uint64(0)
	l.Await("the cursor at the end", func() bool {
		c := store.SinkCursor("lab")
		size = store.AuditSize()
		return c.Next == size && c.ResendTo == 0
	})
	for seq := range size {
		if len(l.copies(seq)) == 0 {
			list = append(list, seq)
		}
	}
	return list
}

func (l *sinkLab) failing() (st *hizov1.SinkStatus) {
	l.T.Helper()
	l.Await("a failing sink", func() bool {
		r, err := l.Engineer.Sinks().GetSinks(l.T.Context(), &hizov1.GetSinksRequest{})
		l.ends("")(r, err)
		st = r.GetSinks()[len(r.GetSinks())-1]
		return st.GetError() != ""
	})
	return st
}

func (l *sinkLab) recorded(lines ...string) {
	l.T.Helper()
	var log strings.Builder
	for r, err := range l.Leader().Store().AuditRecords(0, l.Leader().Store().AuditSize()) {
		l.ends("")(r, err)
		if r.Outcome == fsm.CodeOK {
			fmt.Fprintln(&log, r.Principal, r.Action, r.Resource, r.Detail)
		}
	}
	for _, line := range lines {
		if !strings.Contains(log.String(), line) {
			l.T.Errorf("%q is not in the log:\n%s", line, &log)
		}
	}
}

func TestSinkTakesTwoPeopleAndADay(t *testing.T) {
	clock := &clustertest.Clock{}
	l := newSinkLab(t, clustertest.Options{Nodes: 1, Clock: clock})
	ctx, ok, denied, store := t.Context(), l.ends(""), l.ends(hizov1.ReasonPermissionDenied), l.Leader().Store()
	alice, bob, ann := l.Engineer.Sinks(), l.User("bob", "SecurityEngineer").Sinks(), l.User("ann", "Auditor").Sinks()
	put := labSink("lab", false)
	tried, err := ann.TestSink(ctx, &hizov1.TestSinkRequest{Sink: put.GetSink(), Credential: put.GetCredential()})
	if ok(tried, err); len(l.copies(tried.GetSequence())) != 1 || len(l.copies(0)) > 0 {
		t.Error("a try must send its own record, and no other")
	}
	denied(alice.PutSink(ctx, labSink("lab", true)))
	denied(bob.PutSink(ctx, put))
	first, err := alice.PutSink(ctx, put)
	ok(first, err)
	l.ends(hizov1.ReasonConflict)(ann.PutSink(ctx, put))
	ok(ann.CancelChange(ctx, &hizov1.SinkChangeRequest{Id: first.GetId()}))
	change, err := alice.PutSink(ctx, put)
	ok(change, err)
	l.ends(hizov1.ReasonNotFound)(bob.ConfirmChange(ctx, &hizov1.SinkChangeRequest{Id: first.GetId()}))
	id := &hizov1.SinkChangeRequest{Id: change.GetId()}
	denied(alice.ConfirmChange(ctx, id)) // alice has both roles, but can't confirm her own change
	denied(ann.ConfirmChange(ctx, id))
	ok(bob.ConfirmChange(ctx, id))

	// Forge a confirmation without a MAC, as an attacker could by editing a disk.
	shorter, err := ann.SetRetention(ctx, &hizov1.SetRetentionRequest{KeepSeconds: 86400})
	ok(shorter, err)
	l.Must(fsm.Command{
		Principal: "user/bob", Audits: []fsm.Audit{{Action: "forged", Decision: fsm.Allowed}},
		Body: &fsm.SinkConfirm{
			ID: shorter.GetId(), By: "user/bob", Due: store.Time() + (fsm.SinkDelay + time.Minute).Milliseconds(),
		},
	})
	if len(store.Sinks()) > 0 {
		t.Fatal("the sink is in effect at once")
	}
	clock.Advance(fsm.SinkDelay + 2*time.Minute)
	l.write(1)
	if gaps := l.missing(); len(gaps) > 0 {
		t.Errorf("missing: %v", gaps)
	}
	if s, there := store.Sink("lab"); !there || strings.Contains(string(s.MACBody()), sinkToken) {
		t.Error("the sink is missing, or its credential is readable")
	}
	if _, set := store.Retention(); set {
		t.Error("a forged confirmation has set the retention")
	}
	if l.copies(tried.GetSequence())[1].Part.Addr.IsValid() {
		t.Error("the sink got an encrypted part")
	}
	about := " sink/lab change " + change.GetId()
	l.recorded("user/ann sink.cancel sink/lab", "user/alice sink.put"+about, "user/bob sink.confirm"+about,
		"sink.enact"+about, "sink.open sink/lab")
}

func TestSinkCatchesUpOverAFailOver(t *testing.T) {
	l := newSinkLab(t, clustertest.Options{Development: true})
	// a hanging sink blocks neither requests nor the other sink
	l.ends("")(l.Engineer.Sinks().PutSink(t.Context(), labSink("hangs", true)))
	l.ends("")(l.Engineer.Sinks().PutSink(t.Context(), labSink("lab", true)))
	early := l.write(1)
	l.missing()
	l.fail(func(sink.Batch) error { return errors.New("down, " + sinkToken) })
	for range 20 {
		l.write(60)
	}
	if st := l.failing(); st.GetError() != "down, [credential]" || st.GetWaiting() < 1200 ||
		st.GetFailingSinceUnixMs() == 0 {
		t.Errorf("status: %v", st)
	}
	l.Kill(l.Leader())
	l.fail(nil)
	if gaps := l.missing(); len(gaps) > 0 || len(l.copies(early)) != 1 {
		t.Errorf("missing: %v; a record from before the cursor came %d times", gaps, len(l.copies(early)))
	}
}

func TestSinkSkipsOnlyWhatIsRejectedAlone(t *testing.T) {
	l := newSinkLab(t, clustertest.Options{Nodes: 1, Development: true})
	ctx, sinks := t.Context(), l.Engineer.Sinks()
	l.Await("a checkpoint", func() bool { _, ok := l.Leader().Store().LatestCheckpoint(); return ok })
	l.fail(func(sink.Batch) error { return sink.ErrRejected })
	l.ends("")(sinks.PutSink(ctx, labSink("lab", true)))
	if st := l.failing(); st.GetNext() != 0 || st.GetSkipped() != 0 {
		t.Fatalf("a receiver rejects everything: %v", st)
	}
	bad := l.write(60) + 17
	l.fail(func(b sink.Batch) error {
		if slices.ContainsFunc(b.Records, func(r sink.Record) bool {
			return r.Seq == bad || r.Action == sink.ActionSkip
		}) {
			return sink.ErrRejected
		}
		return nil
	})
	if gaps := l.missing(); len(gaps) != 2 || gaps[0] != bad || l.Leader().Store().SinkCursor("lab").Skipped != 2 {
		t.Errorf("missing: %v, want %d and the record about it", gaps, bad)
	}
	l.recorded(fmt.Sprintf("sink.skip sink/lab records %d-%d\n", bad, bad))

	l.fail(nil)
	// the deletion is only proposed, so the sink keeps running
	l.ends("")(sinks.DeleteSink(ctx, &hizov1.DeleteSinkRequest{Name: "lab"}))
	l.ends(hizov1.ReasonInvalid)(sinks.Resend(ctx, &hizov1.ResendRequest{Name: "lab", From: 1 << 30}))
	l.ends("")(sinks.Resend(ctx, &hizov1.ResendRequest{Name: "lab", From: bad, To: new(bad + 1)}))
	l.missing()
	for seq, want := range map[uint64]int{bad - 1: 1, bad: 1, bad + 1: 2, bad + 2: 1} {
		if got := len(l.copies(seq)); got != want {
			t.Errorf("record %d came %d times, want %d", seq, got, want)
		}
	}
}

func TestSinkPacesItself(t *testing.T) {
	l := newSinkLab(t, clustertest.Options{Nodes: 1, Development: true})
	put, store := labSink("lab", true), l.Leader().Store()
	put.Sink.Private = true
	own := store.AuditSize()
	l.ends("")(l.Engineer.Sinks().PutSink(t.Context(), put))
	l.missing()
	for l.copies(own)[0].Principal != l.Engineer.Principal { // background tasks on the leader may write audit records at any time
		own++
	}
	if !l.copies(own)[0].Part.Addr.IsValid() {
		t.Error("the sink got no encrypted part")
	}
	start, cursors := time.Now(), make(map[uint64]bool)
	l.Await("two heartbeats", func() bool {
		l.write(1)
		cursors[store.SinkCursor("lab").Next] = true
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.heartbeats >= 2
	})
	if most := int(time.Since(start)/(5*sinkSecond)) + 3; len(cursors) > most {
		t.Errorf("the cursor was replicated %d times, want at most %d", len(cursors), most)
	}

	l.ends("")(l.Engineer.Sinks().Resend(t.Context(), &hizov1.ResendRequest{Name: "lab", To: new(uint64(0))}))
	l.missing()
	last := store.AuditSize() - 1
	var tries []time.Time
	l.fail(func(sink.Batch) error {
		if len(tries) == 4 {
			return nil
		}
		tries = append(tries, time.Now())
		return sink.ErrLost
	})
	l.write(1)
	if l.missing(); len(l.copies(0)) < 3 || len(l.copies(last)) < 2 {
		t.Error("the sink did not go back after its receiver lost records")
	}
	if took := tries[3].Sub(tries[0]); took < (1+2+4)*sinkSecond {
		t.Errorf("four tries within %v", took)
	}
}

func TestSinkWithoutMACGetsNothing(t *testing.T) {
	l := newSinkLab(t, clustertest.Options{Nodes: 1, Development: true})
	l.ends("")(l.Engineer.Sinks().PutSink(t.Context(), labSink("lab", false)))
	change := l.Leader().Store().SinkChanges()[0]
	l.ends("")(l.Engineer.Sinks().CancelChange(t.Context(), &hizov1.SinkChangeRequest{Id: change.ID}))
	l.Must(fsm.Command{
		Principal: "user/x", Audits: []fsm.Audit{{Action: "forged", Decision: fsm.Allowed}},
		Body: &fsm.SinkEnactNow{Change: change, MAC: change.MAC},
	})
	if st := l.failing(); len(l.copies(0)) > 0 {
		t.Errorf("a sink with the MAC of its proposal got records: %v", st)
	}
}

// A new leader does not call a sink healthy before its first attempt has ended.
func TestSinkStatusUnderANewLeader(t *testing.T) {
	l := newSinkLab(t, clustertest.Options{Nodes: 1, Development: true})
	l.ends("")(l.Engineer.Sinks().PutSink(t.Context(), labSink("hangs", true)))
	l.Kill(l.Nodes[0])
	l.Restart(l.Nodes[0])
	l.Await("a status that does not call the sink healthy", func() bool {
		status, _ := l.Engineer.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		return slices.Contains(status.GetUnavailable(), "sink") ||
			strings.Contains(status.String(), string(hizov1.SinkFailing))
	})
}
