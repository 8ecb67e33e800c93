// These tests archive and prune the audit log of a real cluster over months of cluster time.
package retention_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

const day = 24 * time.Hour

type fixture struct {
	*apitest.Cluster
	t       *testing.T
	clock   *clustertest.Clock
	dir     string // directory in which sinks may write
	alice   *client.Client
	failure func() string // returns the sink's current error on the leader
}

func start(t *testing.T, nodes int) *fixture {
	w := &fixture{t: t, clock: new(clustertest.Clock), dir: t.TempDir()}
	var engines sync.Map
	engine := func(id string) *sink.Engine {
		e, _ := engines.LoadOrStore(id, sink.New(sink.Config{
			Kinds: sink.Kinds(), Directories: []string{w.dir}, Second: 20 * time.Millisecond,
		}))
		return e.(*sink.Engine)
	}
	w.failure = func() string { return engine(w.Leader().ID).Statuses()["s"].Error }
	w.Cluster = apitest.Start(t, apitest.Options{
		Options: clustertest.Options{
			Nodes: nodes, Clock: w.clock, Development: true, CheckpointEvery: time.Millisecond,
			LeaderTasks: func(id string) []cluster.LeaderTask { return []cluster.LeaderTask{engine(id).RunLeaderTask} },
		},
		Configure: func(c *api.Config) { c.Sinks, c.Development = engine(c.Node.(*cluster.Node).ID()), true },
	})
	w.login()
	return w
}

// options builds TargetOptions from alternating names and values.
func options(pairs ...string) fsm.TargetOptions {
	m := map[string]string{}
	for i := 0; i < len(pairs); i += 2 {
		m[pairs[i]] = pairs[i+1]
	}
	return fsm.NewTargetOptions(m)
}

// request returns a context with a request ID whose timestamp is the current cluster time.
func (w *fixture) request() context.Context {
	ms := w.clock.Now().UnixMilli()
	return client.WithRequestID(w.t.Context(),
		fmt.Sprintf("%08x-%04x%s", ms>>16, ms&0xffff, client.NewRequestID()[13:]))
}

// put configures and activates the sink "s".
func (w *fixture) put(kind string, archive bool, credential string, pairs ...string) {
	w.t.Helper()
	s := &hizov1.Sink{Name: "s", Kind: kind, Archive: archive, Options: options(pairs...).Map()}
	if archive {
		s.LockForSeconds = int64(365 * day / time.Second)
	}
	_, err := w.alice.Sinks().PutSink(w.request(), &hizov1.PutSinkRequest{
		Sink: s, Credential: []byte(credential), Now: true,
	})
	check(w.t, err)
}

func (w *fixture) keep(d time.Duration) {
	w.t.Helper()
	_, err := w.alice.Sinks().SetRetention(w.request(), &hizov1.SetRetentionRequest{
		KeepSeconds: int64(d / time.Second), Now: true,
	})
	check(w.t, err)
}

// resend makes the sink send the records [from, to) again.
func (w *fixture) resend(from, to uint64) {
	w.t.Helper()
	_, err := w.alice.Sinks().Resend(w.request(), &hizov1.ResendRequest{Name: "s", From: from, To: new(to - 1)})
	check(w.t, err)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (w *fixture) store() *fsm.Store { return w.Leader().Store() }

// login gives alice a token that is valid at the current cluster time.
func (w *fixture) login() {
	w.t.Helper()
	connect := func(token client.TokenSource) *client.Client {
		c, err := client.New(client.Config{Addrs: w.Addrs(), CA: w.CA, Clock: w.clock.Now, Token: token})
		check(w.t, err)
		w.t.Cleanup(func() { c.Close() })
		return c
	}
	out, err := connect(nil).Auth().Login(w.t.Context(), &hizov1.LoginRequest{
		User: "alice", Password: []byte(apitest.Password),
	})
	check(w.t, err)
	w.alice = connect(client.Token(out.GetToken()))
}

// later waits until the audit log is signed, and then advances cluster time by d. It returns the
// size of the log before the time change.
func (w *fixture) later(d time.Duration) uint64 {
	w.t.Helper()
	size := w.store().AuditSize()
	w.FillLog(w.t, 0, "")
	w.clock.Advance(d)
	now := w.clock.Now().UnixMilli()
	w.Await("cluster time to move", func() bool {
		_, err := w.Leader().Term().Propose(w.t.Context(), &fsm.Tick{})
		return err == nil && w.store().Time() >= now
	})
	w.login()
	return size
}

// reach waits until the counter that `number` returns reaches want. It does not time out as long as
// the counter keeps growing.
func (w *fixture) reach(what string, want uint64, number func() uint64) {
	w.t.Helper()
	defer func() {
		if w.t.Failed() {
			w.t.Log("the sink says:", w.failure())
		}
	}()
	for at := number(); at < want; at = number() {
		w.Await(what, func() bool { return number() > at })
	}
}

func (w *fixture) shipped(size uint64) {
	w.t.Helper()
	w.reach("the sink to get records", size, func() uint64 {
		next := w.store().SinkCursor("s").Next
		for _, o := range w.objects(next) {
			next = o.To
		}
		return next
	})
}

func (w *fixture) objects(after uint64) (list []fsm.ArchiveObject) {
	s, _ := w.store().Sink("s")
	for o := range w.store().ArchiveObjects(s.ID, after) {
		list = append(list, o)
	}
	return list
}

func (w *fixture) pruned(size uint64) {
	w.t.Helper()
	w.reach("records to be dropped", size, func() uint64 { return w.store().AuditFirst() })
}

// held waits for the sink to report an error that contains reason. It then checks that pruning was
// held back, so that no record was deleted.
func (w *fixture) held(reason string) {
	w.t.Helper()
	defer func() { w.t.Log("the sink says:", w.failure()) }()
	w.Await("the sink to say "+reason, func() bool {
		return strings.Contains(w.failure(), reason) || w.store().AuditFirst() > 0
	})
	if first := w.store().AuditFirst(); first > 0 {
		w.t.Fatalf("%d records were dropped in spite of %q", first, reason)
	}
}

func (w *fixture) trust() audit.Trust {
	w.t.Helper()
	trust, err := cluster.TrustOf(w.store())
	check(w.t, err)
	return trust
}

// verify does what `hizo audit verify` does with the live log.
func (w *fixture) verify(from audit.State) (audit.Report, error) {
	w.FillLog(w.t, 0, "")
	chunks, err := w.alice.Audit().Export(w.t.Context(), &hizov1.ExportRequest{From: from.Size})
	if err != nil {
		return audit.Report{}, err
	}
	r, pipe := io.Pipe()
	defer r.Close()
	go func() {
		for {
			chunk, err := chunks.Recv()
			if _, gone := pipe.Write(chunk.GetData()); errors.Join(err, gone) != nil {
				pipe.CloseWithError(err)
				return
			}
		}
	}()
	return audit.Verify(r, from)
}

func (w *fixture) verifyArchive(from audit.State) (audit.Report, error) {
	return audit.VerifyArchive(w.t.Context(), os.DirFS(filepath.Join(w.dir, from.Cluster)), from)
}

// prove verifies the cluster's inclusion proof for an audit record.
func (w *fixture) prove(seq uint64, state audit.State) {
	w.t.Helper()
	p, err := w.alice.Audit().Prove(w.t.Context(), &hizov1.ProveRequest{Sequence: seq})
	check(w.t, err)
	record, note, err := audit.CheckProof(p.GetLeaf(), p.GetPath(), p.GetCheckpoint())
	if err := errors.Join(err, state.CheckCheckpoint(note)); err != nil || record.Seq != seq {
		w.t.Fatalf("the proof of record %d is about record %d: %v", seq, record.Seq, err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want %q", err, text)
	}
}
