package rotate_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// fixture is a real state machine with real keys, but without Raft. Successive leaders share it.
// Time is simulated.
type fixture struct {
	t     *testing.T
	store *fsm.Store
	keys  *keyring.Keyring

	wrapped []keyring.WrappedKey

	real  bool // use the real clock, for tests against real servers
	mu    sync.Mutex
	build fsmtest.Builder
	// lose injects faults into proposals. Its `err` result is the error that Propose returns. Its
	// `applies` result says whether the record is applied despite that error.
	lose func(body fsm.Body) (err error, applies bool)
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	store, err := fsm.Open(fsm.Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{t: t, store: store}
	t.Cleanup(func() {
		if !t.Failed() {
			fsmtest.Check(t, store)
		}
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	w.build.Time = time.Now().UnixMilli()
	genesis := w.build.Genesis()
	genesis.Body.(*fsm.Genesis).Level = fsm.HighestLevel
	id := genesis.Body.(*fsm.Genesis).Cluster.ID
	if w.keys, err = keyring.Open(keyring.NewRoot(), 1, id, func(p string, g uint32) (keyring.WrappedKey, error) {
		return keyring.Static(w.wrapped...)(p, g)
	}); err != nil {
		t.Fatal(err)
	}
	for _, purpose := range []string{keyring.MAC, keyring.Vault("ml")} {
		key, err := w.keys.Generate(purpose, 1)
		if err != nil {
			t.Fatal(err)
		}
		w.wrapped = append(w.wrapped, key)
	}
	w.must(genesis)
	w.must(w.build.Enroll("alice", "t"))
	w.must(w.build.Vault("ml"))
	return w
}

func (w *fixture) apply(cmd fsm.Command) fsm.Result {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.build.Time = max(w.store.Time(), time.Now().UnixMilli())
	if w.build.Time > w.store.Time()+240_000 && w.build.Index > 0 { // advance cluster time with Tick commands, as a real leader does
		for at := w.store.Time(); at < w.build.Time; {
			at = min(at+240_000, w.build.Time)
			e := fsm.Entry{
				Time: at, Records: [][]byte{fsm.EncodeCommand(fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})},
			}
			w.store.Apply(w.build.Log(e))
		}
	}
	return w.store.Apply(w.build.Entry(cmd)).([]fsm.Result)[0]
}

func (w *fixture) must(cmd fsm.Command) fsm.Result {
	w.t.Helper()
	r := w.apply(cmd)
	if r.Code != fsm.CodeOK {
		w.t.Fatalf("%T: code %d %s", cmd.Body, r.Code, r.Changed)
	}
	return r
}

// leader is a fake cluster leader for one leadership term, backed by the fixture. It rejects
// proposals after its term has ended.
type leader struct {
	*fixture
	term uint64
}

func (leader) ID() string          { return "n1" }
func (l leader) Store() *fsm.Store { return l.store }

func (l leader) Keyring() (*keyring.Keyring, error) {
	if c, _ := l.store.Cluster(); c.Sealed {
		return nil, cluster.ErrSealed
	}
	return l.keys, nil
}
func (w *fixture) do(body fsm.Body) fsm.Command {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.build.Time = time.Now().UnixMilli() // request IDs contain a timestamp
	return w.build.Command("user/alice", "test", "resource", body)
}

func (l leader) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if err := ctx.Err(); err != nil {
		return fsm.Result{}, err
	}
	l.mu.Lock()
	lose := l.lose
	l.mu.Unlock()
	if lose != nil {
		if err, applies := lose(cmd.Body); err != nil {
			if applies {
				l.apply(cmd)
			}
			return fsm.Result{}, err
		}
	}
	return l.apply(cmd), nil
}

func (w *fixture) newTerm() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.build.Term = max(w.build.Term, 1) + 1
	return w.build.Term
}

// elect starts a new leadership term and runs e in it. The returned stop function ends the term.
func (w *fixture) elect(e *rotate.Engine) (stop func()) {
	term := w.newTerm()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		e.RunLeaderTask(ctx, nil, cluster.NewTerm(leader{w, term}, term, time.Now))
	}()
	stop = func() {
		cancel()
		<-done
	}
	w.t.Cleanup(stop) // in case the test fails before it calls stop
	return stop
}

// put stores a secret with one field.
func (w *fixture) put(path, field, value string) {
	w.t.Helper()
	w.putFields(path, target.Value{field: secret.Copy([]byte(value))})
}

func (w *fixture) putFields(path string, value target.Value) {
	w.t.Helper()
	head, _ := w.store.Secret("ml", path)
	version := max(head.Next, 1)
	cl, _ := w.store.Cluster()
	sealed, err := envelope.SealValue(w.keys, envelope.Bind{
		Cluster: cl.ID, Vault: "ml", Path: path, Version: uint64(version),
	}, 1, value)
	if err != nil {
		w.t.Fatal(err)
	}
	w.must(w.do(&fsm.SecretPut{Vault: "ml", Path: path, Version: version, CAS: -1, Data: fsm.EncryptedValue(sealed)}))
}

// value returns the value of the current version, or "" if there is none.
func (w *fixture) value(path, field string) string {
	w.t.Helper()
	head, ok := w.store.Secret("ml", path)
	if !ok {
		return ""
	}
	data, ok := w.store.VersionData("ml", path, head.Current)
	if !ok {
		return ""
	}
	cl, _ := w.store.Cluster()
	v, err := envelope.OpenValue(w.keys, envelope.Bind{
		Cluster: cl.ID, Vault: "ml", Path: path, Version: uint64(head.Current),
	}, envelope.Sealed(data.Data))
	if err != nil {
		w.t.Fatal(err)
	}
	return string(v[field].Reveal())
}

// set stores a rotation for the secret at path.
func (w *fixture) set(path, kind string, change func(*fsm.Rotation)) {
	w.t.Helper()
	r := fsm.Rotation{
		Vault: "ml", Path: path, Target: kind, Options: fsm.TargetOptions{{Name: "field", Value: "password"}},
		Every: time.Hour.Milliseconds(), By: "user/alice", NextRun: time.Now().Add(time.Hour).UnixMilli(),
	}
	if change != nil {
		change(&r)
	}
	var err error
	if r.MAC, err = w.keys.MAC(1, r.MACDomain(), r.MACBody()); err != nil {
		w.t.Fatal(err)
	}
	w.must(w.do(&fsm.RotationSet{Rotation: r}))
}

func (w *fixture) rotation(path string) fsm.Rotation {
	w.t.Helper()
	r, ok := w.store.Rotation("ml", path)
	if !ok {
		w.t.Fatalf("there is no rotation of %s", path)
	}
	return r
}

func (w *fixture) history(path string) []fsm.RotationRecord {
	return w.store.RotationHistory("ml", path)
}

// await lets simulated time pass until a condition holds.
func (w *fixture) await(what string, holds func() bool) {
	w.t.Helper()
	step := time.Second
	if w.real {
		step = 2 * time.Millisecond
	}
	for range 100_000 {
		if !w.real {
			synctest.Wait()
		}
		if holds() {
			return
		}
		time.Sleep(step)
	}
	w.t.Fatalf("waited for %s", what)
}

// actions returns the actions of the audit log that begin with a prefix, in order.
func (w *fixture) actions(prefix string) (list []string) {
	w.t.Helper()
	for seq := range w.store.AuditSize() {
		data, err := w.store.AuditLeaf(seq)
		if err != nil {
			w.t.Fatal(err)
		}
		r, err := fsm.ParseLeaf(data)
		if err != nil {
			w.t.Fatal(err)
		}
		if strings.HasPrefix(r.Action, prefix) && r.Outcome == fsm.CodeOK {
			list = append(list, r.Action)
		}
	}
	return list
}

// account is a fake target with one account, which can have several passwords as in Redis. Tests
// can inject failures.
type account struct {
	mu        sync.Mutex
	passwords map[string]bool
	calls     []string
	// fails is called at the start of each call, and returns the error to inject. If the `after`
	// result is true, the call takes effect despite the error.
	fails  func(ctx context.Context, call string, a target.Attempt) (err error, after bool)
	values int
}

func newAccount(password string) *account {
	return &account{passwords: map[string]bool{password: true}}
}

func (s *account) do(ctx context.Context, call string, a target.Attempt, effect func() error) error {
	s.mu.Lock()
	fails := s.fails
	s.calls = append(s.calls, call)
	s.mu.Unlock()
	if fails != nil {
		if err, after := fails(ctx, call, a); err != nil {
			if after {
				s.mu.Lock()
				_ = effect()
				s.mu.Unlock()
			}
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return effect()
}

func (s *account) logsIn(password string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.passwords[password]
}

func (s *account) count(call string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.calls {
		if c == call {
			n++
		}
	}
	return n
}

// recordedCalls returns the calls so far.
func (s *account) recordedCalls() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.calls)
}

// valid returns the number of passwords that the account accepts.
func (s *account) valid() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.passwords)
}

func password(v target.Value) string { return string(v["password"].Reveal()) }

func (s *account) Check(map[string]string) error { return nil }

func (s *account) Stage(ctx context.Context, a target.Attempt) (target.Value, error) {
	var v target.Value
	err := s.do(ctx, "stage", a, func() error {
		s.values++
		v = target.Value{"password": secret.Copy(fmt.Appendf(nil, "password-%d", s.values))}
		return nil
	})
	return v, err
}

func (s *account) Apply(ctx context.Context, a target.Attempt) error {
	return s.do(ctx, "apply", a, func() error { s.passwords[password(a.New)] = true; return nil })
}

var errRejected = &target.Error{
	Kind: "account", Step: "verify", Message: "the server rejects the password", Err: errors.Join(target.ErrPermanent,
		target.ErrRejected),
}

func (s *account) Verify(ctx context.Context, a target.Attempt) error {
	return s.do(ctx, "verify", a, func() error {
		if !s.passwords[password(a.New)] {
			return errRejected
		}
		return nil
	})
}

func (s *account) Retire(ctx context.Context, a target.Attempt) error {
	return s.do(ctx, "retire", a, func() error { delete(s.passwords, password(a.Old)); return nil })
}

func (s *account) Fence(ctx context.Context, a target.Attempt) error {
	return s.do(ctx, "fence", a, func() error { delete(s.passwords, password(a.New)); return nil })
}

var errLost = &cluster.UnknownOutcomeError{Err: errors.New("the connection to the log broke")}
