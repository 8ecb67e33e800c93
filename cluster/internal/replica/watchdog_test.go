package replica

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/snapshot"
)

// hook runs the function that a test has set, if there is one.
type hook struct{ atomic.Pointer[func()] }

func (h *hook) set(f func()) { h.Store(&f) }

func (h *hook) run() {
	if f := h.Load(); f != nil {
		(*f)()
	}
}

// watched is a replica with real Raft, whose parts can be delayed.
type watched struct {
	*Replica
	*raft.InmemStore
	onAppend, onApply, onHalt hook
}

func (w *watched) StoreLogs(entries []*raft.Log) error {
	w.onAppend.run()
	return w.InmemStore.StoreLogs(entries)
}

type hookedFSM struct {
	raft.FSM
	before *hook
}

func (f hookedFSM) Apply(l *raft.Log) any {
	f.before.run()
	return f.FSM.Apply(l)
}

func startWatched(t *testing.T, voters ...raft.ServerID) *watched {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	r := &Replica{Log: slog.New(slog.DiscardHandler), parallel: NewParallelLog(nil, nil)}
	w := &watched{Replica: r, InmemStore: raft.NewInmemStore()}
	var err error
	r.Store, err = fsm.Open(fsm.Options{Dir: "state", FS: vfs.NewMem(), Halt: func(error) { w.onHalt.run() }})
	must(err)
	r.Snapshots, err = r.Store.OpenSnapshots(snapshot.Options{Dir: "snapshots"})
	must(err)
	conf, err := RaftConfig(Config{ID: "n1", Logger: r.Log}, nil)
	must(err)
	var members raft.Configuration
	for _, id := range voters {
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	_, trans := raft.NewInmemTransport("n1")
	r.Raft, err = raft.NewRaft(conf, hookedFSM{r.Store, &w.onApply}, w, w.InmemStore, r.Snapshots, trans)
	must(err)
	if len(voters) > 0 {
		must(r.Raft.BootstrapCluster(members).Error())
	}
	r.Proposer = NewProposer(r.Raft, func() int64 { return 1 }, r.Leader, r.IsLeader, nil)
	r.Proposer.OpenAt(0, nil)
	r.Ctx = t.Context()
	r.Background.Go(r.watchdogLoop)
	t.Cleanup(func() {
		r.Background.Wait()
		must(r.Raft.Shutdown().Error())
		r.Proposer.Shutdown()
		must(r.Store.Close())
	})
	time.Sleep(5 * time.Second) // an election
	return w
}

func (w *watched) propose(ctx context.Context) {
	record := fsm.EncodeCommand(fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})
	_, _ = w.Proposer.Propose(ctx, record, nil)
}

func TestWatchdog(t *testing.T) {
	one := []raft.ServerID{"n1"}
	for _, tt := range []struct {
		name   string
		voters []raft.ServerID
		// cause triggers the fault, and runs in its own goroutine. Its `block` argument blocks
		// until the test repairs the fault.
		cause   func(w *watched, block func())
		stalled string
	}{
		{"idle", one, func(*watched, func()) {}, ""},
		{"no member yet", nil, func(*watched, func()) {}, ""},
		{"no quorum", []raft.ServerID{"n1", "n2"}, func(w *watched, _ func()) { w.propose(w.Ctx) }, ""},
		{"waiting for the voters' clocks", one, func(w *watched, _ func()) { w.Proposer.Hold(); w.propose(w.Ctx) }, ""},
		{"slow", one, func(w *watched, _ func()) {
			w.onAppend.set(func() { time.Sleep(10 * time.Second) })
			for range 13 {
				w.propose(w.Ctx)
			}
		}, ""},
		{"main loop", one, func(w *watched, block func()) { w.onAppend.set(block); w.propose(w.Ctx) }, "main loop"},
		{"apply", one, func(w *watched, block func()) {
			// An entry of an unknown format makes Apply call Halt while it holds its lock, and then panic.
			defer func() { _ = recover() }()
			w.onHalt.set(block)
			data := fsm.EncodeEntry(fsm.Entry{})
			data[0]++
			w.Store.Apply(&raft.Log{Index: 100, Data: data})
		}, "state machine"},
		{"leader's append", one, func(w *watched, block func()) {
			write := &logWrite{entries: []*raft.Log{{Index: 1}}, done: make(chan struct{})}
			w.parallel.write.Store(write)
			block()
			close(write.done)
		}, "disk"},
		{"proposer", one, func(w *watched, block func()) { w.onApply.set(block); w.propose(w.Ctx) }, "proposer"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := startWatched(t, tt.voters...)
				repaired := make(chan struct{})
				go tt.cause(w, func() { <-repaired })
				for range commitChecks + 5 {
					time.Sleep(watchdogInterval)
					if err := w.Stalled(); err != nil && tt.stalled == "" {
						t.Errorf("stalled: %v", err)
						break
					}
				}
				if err := w.Stalled(); tt.stalled != "" && (err == nil || !strings.Contains(err.Error(), tt.stalled)) {
					t.Errorf("got %v, want an error about the %s", err, tt.stalled)
				}
				close(repaired)
				time.Sleep(10 * time.Second)
				if err := w.Stalled(); err != nil {
					t.Errorf("still stalled after the repair: %v", err)
				}
			})
		})
	}
}

// Each letter is a voter other than the leader: its disk (w)orks or is (p)aused, or it is (d)own.
func TestOthersHaveQuorum(t *testing.T) {
	for others, want := range map[string]bool{
		"": false, "w": false, "ww": true, "wp": false, "wd": false, "pp": false,
		"www": true, "wwp": false, "pwww": true, "dwww": true, "wwpd": false, "pppp": false,
	} {
		synctest.Test(t, func(t *testing.T) {
			voters, began := append(strings.Split(others, ""), "leader"), time.Now()
			got := othersHaveQuorum(t.Context(), "leader", voters, func(ctx context.Context, id string) error {
				switch id {
				case "p":
					<-ctx.Done()
					return ctx.Err()
				case "d":
					return ErrShutdown
				}
				return nil
			})
			if took := time.Since(began); got != want || want && took > 0 {
				t.Errorf("voters %q: got %v after %v, want %v", others, got, took, want)
			}
		})
	}
}
