package fsm_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// fixture is a store with a command builder. It checks all invariants of the state when the test
// ends.
type fixture struct {
	*fsmtest.Builder
	t *testing.T
	s *fsm.Store
}

// newFixture returns a cluster with the SecurityEngineer alice, her token "t", and the secret db in
// the vault ml.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	w := emptyFixture(t)
	w.ok(w.Genesis(), w.Enroll("alice", "t"), w.Vault("ml"), w.Put("ml", "db", 1))
	return w
}

func emptyFixture(t *testing.T) *fixture {
	t.Helper()
	s, err := fsm.Open(fsm.Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !t.Failed() {
			fsmtest.Check(t, s)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return &fixture{Builder: &fsmtest.Builder{}, t: t, s: s}
}

// apply applies one entry.
func (w *fixture) apply(commands ...fsm.Command) []fsm.Result {
	w.t.Helper()
	results, ok := w.s.Apply(w.Entry(commands...)).([]fsm.Result)
	if !ok || len(results) != len(commands) {
		w.t.Fatalf("entry of %d records: %+v", len(commands), results)
	}
	return results
}

func (w *fixture) ok(commands ...fsm.Command) {
	w.t.Helper()
	for i, r := range w.apply(commands...) {
		if r.Code != fsm.CodeOK {
			w.t.Fatalf("record %d: %+v", i, r)
		}
	}
}

// want applies one command in its own entry, and checks the result code.
func (w *fixture) want(code fsm.Code, c fsm.Command) fsm.Result {
	w.t.Helper()
	before := w.s.AuditSize()
	r := w.apply(c)[0]
	if r.Code != code {
		w.t.Errorf("code %d, want %d: %+v", r.Code, code, r)
	}
	// Every result except the three codes below must write an audit record with the outcome.
	leaves := w.s.AuditSize() - before
	switch r.Code {
	case fsm.CodeSuperseded, fsm.CodeFenced, fsm.CodeClock:
		if leaves != 0 {
			w.t.Errorf("code %d wrote %d leaves", r.Code, leaves)
		}
	default:
		want := len(c.Audits)
		if c.Kind().OneRecord {
			want = min(want, 1)
		}
		if leaves != uint64(want) {
			w.t.Errorf("%d leaves for %d audits", leaves, len(c.Audits))
		}
		for i := range leaves {
			if leaf := w.leaf(before + i); leaf.Outcome != r.Code &&
				!(r.Code == fsm.CodeOK && leaf.Decision != fsm.Allowed) {
				w.t.Errorf("the leaf says %d, the result %d", leaf.Outcome, r.Code)
			}
		}
	}
	return r
}

func (w *fixture) leaf(seq uint64) fsm.AuditRecord {
	w.t.Helper()
	data, err := w.s.AuditLeaf(seq)
	if err != nil {
		w.t.Fatal(err)
	}
	r, err := fsm.ParseLeaf(data)
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// reads returns a read set with the current indexes of the given objects.
func (w *fixture) reads(objects ...string) []fsm.Read {
	var out []fsm.Read
	for _, o := range objects {
		out = append(out, fsm.Read{Object: o, Index: w.s.Index(o)})
	}
	return out
}

func (w *fixture) do(body fsm.Body) fsm.Command {
	return w.Command("user/alice", "test", "resource", body)
}

func (w *fixture) user(name string) fsm.Command {
	return w.do(&fsm.UserPut{User: fsm.User{Name: name}})
}

func (w *fixture) grant(role, principal string) fsm.Command {
	return w.do(&fsm.RoleBinding{Role: role, Principal: principal, By: "user/alice"})
}

func (w *fixture) login(principal, token string) fsm.Command {
	return w.Command(principal, "login", principal, &fsm.Login{
		Token: w.Token(principal, token), ClientKey: []byte("client"),
	})
}

func (w *fixture) disable(principal string, on bool) fsm.Command {
	return w.do(&fsm.PrincipalDisable{Principal: principal, Disabled: on})
}

// later advances cluster time, in steps of at most MaxClockStep.
func (w *fixture) later(ms int64) {
	w.t.Helper()
	for ms > 0 {
		step := min(ms, 300_000)
		ms -= step
		w.Time += step
		w.ok(w.tick())
	}
}

func (w *fixture) tick() fsm.Command {
	return fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}}
}
