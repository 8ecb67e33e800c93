package lease_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// advanceClock moves the clock, in steps that cluster time allows.
func (w *fixture) advanceClock(d time.Duration) {
	w.t.Helper()
	for d > 0 {
		step := min(d, 4*time.Minute)
		d -= step
		w.clock.Advance(step)
		w.ok(fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})
	}
}

// A hung server blocks only its own revocations, however many there are.
func TestServerThatHangs(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	w.role("other", "stub two")
	hanging := map[string]bool{}
	// Use a distant expiry, because creating the leases takes 1,200 commits.
	expires := w.now() + (10 * time.Minute).Milliseconds()
	const n = 300
	for range n {
		hanging[w.open("db", expires).Username] = true
	}
	for range n {
		w.open("other", expires)
	}
	var calls atomic.Int64
	response := func(ctx context.Context, u target.User) error {
		if hanging[u.Name] {
			calls.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}
		return nil
	}
	w.server.response.Store(&response)
	w.advanceClock(11 * time.Minute)
	w.Await("the other server's users to go", func() bool { return w.server.dropped.Load() == n })
	w.Await("the tries to be on record", func() bool {
		tried := 0
		leases, _ := w.Leader().Store().Leases(fsm.LeasesOfRole, "ml/db", "", 1000)
		for _, l := range leases {
			if l.State == fsm.LeaseRevoking && l.Tries > 0 && l.LastError != "" {
				tried++
			}
		}
		return tried == n
	})
	// The leader must not wait for one timeout per lease. Once it finds that the server is down, it
	// fails the rest of the batch without calling the server.
	if calls := calls.Load(); calls > n/3 {
		t.Errorf("%d calls for %d users were made to the server that hangs", calls, n)
	}
	w.server.response.Store(nil)
	w.advanceClock(10 * time.Minute)
	w.Await("all to be gone", func() bool {
		w.advanceClock(time.Minute)
		return w.left() == 0
	})
}

// A team can configure any number of database servers in its delegated vault. All of their users
// are dropped, but only a few at a time across all servers.
func TestDropsOfADelegatedVaultShareOneLimit(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	d := fsm.Delegation{Vault: "ml", Quota: 10}
	d.MAC = w.mac(d)
	w.ok(w.command("user/test", &d))
	const servers = 10
	for i := range servers {
		w.role(fmt.Sprint("db", i), fmt.Sprint("stub ", i))
		w.open(fmt.Sprint("db", i), w.now()+time.Hour.Milliseconds())
	}
	var running atomic.Int64
	response := func(context.Context, target.User) error {
		defer running.Add(-1)
		if n := running.Add(1); n > 2 {
			t.Errorf("%d servers are called at once", n)
		}
		// Commit a record as a delay. That gives the other drop calls time to start, if the limit
		// allows them to.
		_, _ = w.Leader().Propose(t.Context(), fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})
		return nil
	}
	w.server.response.Store(&response)
	w.ok(w.command("user/test", &fsm.LeaseRevoke{Of: fsm.LeasesOfPrincipal, Name: "workload/ml/train"}))
	w.Await("all users to go", func() bool { return w.left() == 0 })
}

// While one replica of the database is down, every drop returns an error. The users must still be
// dropped on the other replicas.
func TestDropsContinueWhileOneServerIsDown(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	var called sync.Map
	response := func(_ context.Context, u target.User) error {
		called.Store(u.Name, true)
		return target.ErrPartial
	}
	w.server.response.Store(&response)
	var leases []fsm.Lease
	for range 30 {
		leases = append(leases, w.open("db", w.now()+time.Minute.Milliseconds()))
	}
	w.advanceClock(2 * time.Minute)
	for _, l := range leases {
		w.Await("a failed try", func() bool {
			l, _ := w.Leader().Store().Lease(l.ID)
			return l.Tries > 0
		})
		if _, ok := called.Load(l.Username); !ok {
			t.Fatal("a try has failed without a call")
		}
	}
}

// A new revocation does not wait for the retries that a hung replica causes.
func TestFirstTriesGoAheadOfRetries(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	const n = 24
	for range n {
		w.open("db", w.now()+time.Minute.Milliseconds())
	}
	late := w.open("db", w.now()+(5*time.Minute).Milliseconds())
	var called sync.Map
	var retries, before atomic.Int64
	queued := make(chan struct{})
	response := func(ctx context.Context, u target.User) error {
		if u.Name == late.Username {
			before.CompareAndSwap(0, retries.Load())
			return nil
		}
		if _, again := called.LoadOrStore(u.Name, true); again {
			retries.Add(1)
			<-ctx.Done()
			<-queued
		}
		return target.ErrPartial
	}
	w.server.response.Store(&response)
	release := sync.OnceFunc(func() { close(queued) })
	defer release()
	w.advanceClock(2 * time.Minute)
	w.Await("a retry", func() bool { return retries.Load() > 0 })
	w.advanceClock(4 * time.Minute)
	w.Await("the new revocation", func() bool {
		l, _ := w.Leader().Store().Lease(late.ID)
		return l.State == fsm.LeaseRevoking
	})
	release()
	w.Await("its user to go", func() bool { return w.server.dropped.Load() == 1 })
	if got := before.Load(); got > 4 { // one for each worker
		t.Errorf("the revocation has waited for %d retries", got)
	}
	w.server.response.Store(nil)
	w.Await("the postponed users to go", func() bool {
		w.advanceClock(time.Minute)
		return w.left() == 0
	})
}

// If a lease or a role was tampered with on disk, no credentials are sent to a server, and no user
// is dropped.
func TestChangedOutsideTheCluster(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	l := w.newLease("db", w.now()+time.Minute.Milliseconds())
	l.Username = "postgres" // tamper with the lease: its MAC was computed for another user name
	w.ok(w.command(l.Principal, &fsm.LeaseCreate{Lease: l}))
	w.ok(w.command(l.Principal, &fsm.LeaseActivate{ID: l.ID}))
	w.Await("a failed lease", func() bool {
		w.advanceClock(time.Minute)
		irrevocable, _ := w.Leader().Store().IrrevocableLeases("", 10)
		return len(irrevocable) == 1 && strings.Contains(irrevocable[0].LastError, "changed outside the cluster")
	})
	if n := w.server.dropped.Load(); n != 0 {
		t.Errorf("%d users were dropped on its word", n)
	}
}

// Since PostgreSQL 16, only the creator of a role can drop it ("Role Attributes"). The version of
// the admin secret that created the user must be tried, even if it is one version older than the
// recent versions that are searched (see maxEarlierAdmins).
func TestCreatorManyVersionsBack(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	response := func(_ context.Context, u target.User) error {
		if target.AdminLogin(u.Admin).Username != "boss" {
			return target.ErrPermanent
		}
		return nil
	}
	w.server.response.Store(&response)
	l := w.open("db", w.now()+(3*time.Minute).Milliseconds())
	for version := uint32(2); version <= 12; version++ {
		w.putVersion("admin", version, "successor")
	}
	w.advanceClock(4 * time.Minute)
	w.Await("a try", func() bool {
		l, _ := w.Leader().Store().Lease(l.ID)
		return l.Tries > 0 || w.server.dropped.Load() > 0
	})
	if w.server.dropped.Load() == 0 {
		t.Error("the creator was not tried")
	}
}

// Revocations wait while the admin secret is missing, and resume once it exists.
func TestAdminIsMissing(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	w.roleOf("lost", "stub three", "elsewhere")
	l := w.open("lost", w.now()+time.Minute.Milliseconds())
	w.Await("a failed try", func() bool {
		w.advanceClock(10 * time.Second)
		l, ok := w.Leader().Store().Lease(l.ID)
		return ok && l.Tries > 0 && strings.Contains(l.LastError, "hizo lease role show ml/lost")
	})
	w.put("elsewhere")
	w.Await("the user to go", func() bool {
		w.advanceClock(time.Minute)
		return w.server.dropped.Load() == 1 && w.left() == 0
	})
}

// A panic in a database driver must not crash the node. A single team may control the database
// server, and could send a response that makes the driver panic.
func TestDriverPanics(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	w.role("db", "stub one")
	l := w.open("db", w.now()+time.Minute.Milliseconds())
	response := func(context.Context, target.User) error { panic("a secret") }
	w.server.response.Store(&response)
	w.Await("a failed try", func() bool {
		w.advanceClock(10 * time.Second)
		l, _ = w.Leader().Store().Lease(l.ID)
		return l.Tries > 0
	})
	if !strings.HasSuffix(l.LastError, "this is a bug") {
		t.Errorf("the error is %q", l.LastError)
	}
}

func TestUsernames(t *testing.T) {
	id := [16]byte{1, 2, 3}
	name, password := lease.NewUser(id)
	again, other := lease.NewUser(id)
	if name != again || name != lease.Username(id) || len(name) > 32 || strings.ToLower(name) != name ||
		!strings.HasPrefix(name, "hizo_") {
		t.Errorf("names %q and %q", name, again)
	}
	if password.Len() < 40 || password.Equal(other) {
		t.Errorf("a password of %d characters, the same twice: %t", password.Len(), password.Equal(other))
	}
}
