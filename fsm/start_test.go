package fsm_test

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

var startRef = fsm.Ref{Vault: "ml", Path: "db"}

// startCredentials returns a fixture in which the workload train has several one-time credentials.
// It also returns a map with one function per credential, which builds a Login command that uses
// the credential.
func startCredentials(t *testing.T) (*fixture, map[string]func(token string) fsm.Command) {
	w := federated(t, func(i *fsm.Issuer) { i.Once = true })
	w.later(60_000)
	w.putStartID("once", 0)
	return w, map[string]func(string) fsm.Command{
		"JWT":       func(token string) fsm.Command { return w.Federated(w.s, "ml/b", token, "jwt") },
		"secret ID": func(token string) fsm.Command { return w.loginWithStartID("once", token) },
	}
}

func (w *fixture) putStartID(id string, uses uint32) {
	w.ok(w.do(&fsm.SecretIDPut{SecretID: fsm.SecretID{
		Hash: fsmtest.HashOf(id), Workload: "ml/train", Expires: w.Now() + hour, Uses: uses,
	}}))
}

func (w *fixture) loginWithStartID(id, token string) fsm.Command {
	c := w.login("workload/ml/train", token)
	c.Body.(*fsm.Login).SecretID = fsmtest.HashOf(id)
	return c
}

// asAttempt turns c into retry number n of the command `of`. It copies the request ID and
// fingerprint from `of`.
func asAttempt(n uint64, of, c fsm.Command) fsm.Command {
	c.Request, c.Fingerprint, c.Attempt = of.Request, of.Fingerprint, n
	return c
}

func (w *fixture) hasToken(token string) bool {
	_, ok := w.s.Token(fsmtest.HashOf(token))
	return ok
}

func TestStartIsOneRecord(t *testing.T) {
	w := federated(t, nil)
	w.ok(w.Put("ml", "db", 2))
	for _, stored := range []bool{false, true} {
		r := w.want(fsm.CodeOK, fsmtest.StartWith(w.Federated(w.s, "ml/b", "job", "jwt"), stored, startRef,
			fsm.Ref{Vault: "ml", Path: "db", Version: 1}))
		if w.hasToken("job") != stored {
			t.Errorf("the token is stored: %t", !stored)
		}
		var got []string
		leaf := w.leaf(r.Audit)
		for _, one := range leaf.Expand() {
			got = append(got, fmt.Sprint(one.PartNumber, " ", one.Action, " ", one.Resource, "@", one.Version))
			if !bytes.Equal(one.LeafBytes(), must(w.s.AuditLeaf(r.Audit))) {
				t.Errorf("part %d has another leaf", one.PartNumber)
			}
		}
		want := []string{"0 login workload/ml/train@0", "1 inject ml/db@2", "2 inject ml/db@1"}
		if !slices.Equal(got, want) {
			t.Errorf("got %q", got)
		}
		leaf.Parts = nil
		if _, err := fsm.ParseLeaf(append(leaf.LeafBytes(), 0)); !errors.Is(err, fsm.ErrMalformed) {
			t.Errorf("an empty list of parts: %v", err)
		}
	}
}

func TestStartWithExpiredJWT(t *testing.T) {
	w := federated(t, nil)
	c := fsmtest.StartWith(w.Federated(w.s, "ml/b", "job", "jwt"), false, startRef)
	w.later(600_000)
	if r := w.want(fsm.CodeExpired, c); r.Value != nil || w.leaf(r.Audit).Parts[0].Version != 0 {
		t.Errorf("released %+v", r.Value)
	}
}

func TestStartCountsUses(t *testing.T) {
	w := federated(t, nil)
	w.putStartID("twice", 2)
	start := func(ref fsm.Ref) fsm.Command {
		return fsmtest.StartWith(w.loginWithStartID("twice", "job"), false, ref)
	}
	first := start(startRef)
	w.want(fsm.CodeOK, first)
	// Neither a retry nor a failed Start command uses up one of the secret ID's logins.
	w.want(fsm.CodeOK, asAttempt(1, first, first))
	w.want(fsm.CodeNotFound, start(fsm.Ref{Vault: "ml", Path: "absent"}))
	w.want(fsm.CodeOK, start(startRef))
	w.want(fsm.CodeUsed, start(startRef))
}

func TestStartWithOneTimeCredential(t *testing.T) {
	for _, stored := range []bool{false, true} {
		w, logins := startCredentials(t)
		for name, login := range logins {
			start := func(token string, refs ...fsm.Ref) fsm.Command {
				return fsmtest.StartWith(login(name+token), stored, refs...)
			}
			// If reading a secret fails, the Start command does not consume the one-time
			// credential.
			r := w.want(fsm.CodeNotFound, start("failed", startRef, fsm.Ref{Vault: "ml", Path: "absent"}))
			if r.Value != nil || w.hasToken(name+"failed") {
				t.Errorf("%s: a failed start has a token, or the values %+v", name, r.Value)
			}
			first := start("first", startRef)
			w.want(fsm.CodeOK, first)
			w.want(fsm.CodeUsed, start("another request", startRef))
			r = w.want(fsm.CodeOK, asAttempt(1, first, start("retry", startRef)))
			if !r.Duplicate || r.Value == nil || w.hasToken(name+"first") || w.hasToken(name+"retry") != stored {
				t.Errorf("%s: the retry does not replace the first attempt: %+v", name, r)
			}
			thief := asAttempt(2, first, start("thief", startRef))
			thief.Body.(*fsm.Start).Login.ClientKey = []byte("another client")
			if r = w.want(fsm.CodeUsed, thief); r.Value != nil {
				t.Errorf("%s: another client got %+v", name, r.Value)
			}
		}
	}
}

func TestLateAttemptIsRejected(t *testing.T) {
	w := leaseFixture(t)
	w.ok(w.do(&fsm.EnrollmentPut{Enrollment: fsm.Enrollment{
		Hash: fsmtest.HashOf("bob"), Roles: []string{fsm.RoleSecurityEngineer}, Expires: w.Now() + hour,
	}}))
	tested := map[uint16]bool{}
	for i, attempt := range []func(name string) fsm.Command{
		func(name string) fsm.Command { return w.login("workload/ml/train", name) },
		func(name string) fsm.Command {
			return fsmtest.StartWith(w.login("workload/ml/train", name), true, startRef)
		},
		func(name string) fsm.Command { return w.Lease(w.newLease(name)) },
		func(name string) fsm.Command {
			c := w.Enroll("bob", name)
			c.Body.(*fsm.Enroll).Hash = fsmtest.HashOf("bob")
			return c
		},
	} {
		exists := func(name string) bool {
			l, leased := w.s.Lease(fsmtest.LeaseID(name))
			return w.hasToken(name) || leased && l.State != fsm.LeaseRevoking
		}
		early, late := fmt.Sprint("early", i), fmt.Sprint("late", i)
		first := attempt(early)
		w.want(fsm.CodeOK, asAttempt(2, first, attempt(late)))
		w.want(fsm.CodeRequestReused, asAttempt(1, first, first))
		if exists(early) || !exists(late) {
			t.Errorf("%T: the earlier attempt has taken effect", first.Body)
		}
		w.want(fsm.CodeOK, asAttempt(3, first, attempt(fmt.Sprint("last", i))))
		tested[first.Kind().Number] = true
	}
	for _, kind := range fsm.Kinds() {
		if kind.NoReplay && !tested[kind.Number] {
			t.Errorf("%T is not tested", kind.Body)
		}
	}
}

// An audit search must find a record's additional actions (Record.Parts) both in older records,
// which are packed into blocks, and in the newest records, which are stored individually.
func TestSearchFindsParts(t *testing.T) {
	w := federated(t, nil)
	w.ok(w.Put("ml", "dir/rare", 1))
	for i := range 600 {
		refs := []fsm.Ref{startRef, {Vault: "ml", Path: "dir/rare"}, {Vault: "ml", Path: "absent"}}
		w.apply(fsmtest.StartWith(w.login("workload/ml/"+[]string{"train", "eval"}[i%2], "job"), false, refs[:i%7%4]...),
			w.Read("user/alice", startRef))
	}
	var all []fsm.AuditRecord
	for r, err := range w.s.AuditRecords(0, w.s.AuditSize()) {
		all = append(all, must(r, err).Expand()...)
	}
	slices.Reverse(all)
	released := func(r fsm.AuditRecord) bool { return r.Outcome == fsm.CodeOK && r.Version == 1 }
	among := func(names []string, have string) bool {
		return names == nil || names[0] == have || names[0] == "ml/dir/" && have == "ml/dir/rare"
	}
	for _, principals := range [][]string{nil, {"workload/ml/eval"}} {
		for _, actions := range [][]string{nil, {"login"}, {"inject"}} {
			for _, resources := range [][]string{nil, {"ml/db"}, {"ml/dir/"}, {"ml/absent"}, {"workload/ml/eval"}} {
				for _, where := range []func(fsm.AuditRecord) bool{nil, released} {
					q := fsm.AuditQuery{Principals: principals, Actions: actions, Resources: resources, Where: where}
					var got, want []fsm.AuditRecord
					for r, err := range w.s.AuditFind(t.Context(), fsm.AuditSpan{To: w.s.AuditSize()}, q) {
						got = append(got, must(r, err))
					}
					for _, r := range all {
						if among(principals, r.Principal) && among(actions, r.Action) && among(resources, r.Resource) &&
							(where == nil || where(r)) {
							want = append(want, r)
						}
					}
					if !reflect.DeepEqual(got, want) {
						t.Errorf("%+v: found %d records, want %d", q, len(got), len(want))
					}
				}
			}
		}
	}
}
