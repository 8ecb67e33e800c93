package fsm_test

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// newQuotaFixture has the vaults a and b, each with the workload w and the pipeline p. The vault ml
// has the secret db and the lease role db.
func newQuotaFixture(t *testing.T) *fixture {
	t.Helper()
	w := newFixture(t)
	w.ok(w.LeaseRole("ml", "db", "revision", "db1"), w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer("ci")}))
	for _, u := range longUses() {
		w.ok(w.Put(u.Vault, u.Path, 1))
	}
	for _, v := range []string{"a", "b"} {
		w.ok(w.Vault(v), w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: v + "/w"}}),
			w.do(&fsm.PipelinePut{Pipeline: fsmtest.Pipeline(v, "p"), Create: true}))
	}
	return w
}

func (w *fixture) addUsage(vault string, l fsm.Limit, n int64) {
	w.Index++
	w.s.AddUsage(w.Index, vault, l, n)
}

func (w *fixture) quotaConsumer(principal, id, vault string) fsm.Command {
	return w.Command(principal, "consume", "ml/db", &fsm.ConsumerPut{
		ID: id, TTL: 10_000, Uses: []fsm.Use{{Vault: "ml", Path: "db", Version: 1}}, Vault: vault,
	})
}

// longUses lists the secrets that newQuotaFixture creates for largeConsumer.
func longUses() (uses []fsm.Use) {
	for i := range 16 {
		uses = append(uses, fsm.Use{Vault: "ml", Path: fmt.Sprintf("%0512d", i), Version: 1})
	}
	return uses
}

// largeConsumer registers a consumer of just over 8 KiB.
func (w *fixture) largeConsumer(principal, id string) fsm.Command {
	return w.Command(principal, "consume", "ml/db", &fsm.ConsumerPut{ID: id, TTL: 10_000, Uses: longUses()})
}

// For each kind of object, a vault can create objects exactly up to its quota, and other vaults are
// not affected. Deleting objects still works above the quota. The test sets the quota (by
// delegating the vault) after the vault already has objects.
func TestQuotaOfEachStoredKind(t *testing.T) {
	type step func(w *fixture, vault, name string) fsm.Command
	body := func(f func(vault, name string) fsm.Body) step {
		return func(w *fixture, v, n string) fsm.Command { return w.do(f(v, n)) }
	}
	lease := func(w *fixture, id, principal, pipeline string) fsm.Command {
		role, _ := w.s.LeaseRole("ml", "db")
		l := w.NewLease(role, id, principal)
		l.Pipeline = pipeline
		return w.Lease(l)
	}
	revokeLease := body(func(v, n string) fsm.Body { return &fsm.LeaseRevoke{ID: fsmtest.LeaseID(v + n)} })
	purge := body(func(v, n string) fsm.Body { return &fsm.SecretPurge{Vault: v, Path: n} })
	share := func(v, n string) fsm.ShareName {
		return fsm.ShareName{Vault: v, With: "ml", Kind: fsm.ShareSecret, Name: n}
	}
	runners := func(remove bool) step {
		return body(func(v, n string) fsm.Body {
			return &fsm.PipelineUsersSet{
				Users: []fsm.PipelineUser{{Vault: v, Pipeline: "p", Principal: "group/" + n}}, Remove: remove,
			}
		})
	}
	const expires = fsmtest.Start + 600_000
	tested := map[fsm.Limit]bool{}
	for _, c := range []struct {
		name        string
		limit       fsm.Limit
		each        int64 // what one object counts for
		freed       bool  // whether removing frees that at once
		add, remove step
	}{
		{"small version", fsm.LimitSecretBytes, 1024, true,
			func(w *fixture, v, n string) fsm.Command { return w.Put(v, n, 1) }, purge},
		{"large version", fsm.LimitSecretBytes, 5000, false, body(func(v, n string) fsm.Body {
			data := fsmtest.Sealed(v, n, 1)
			data.Ciphertext = make([]byte, 5000)
			return &fsm.SecretPut{Vault: v, Path: n, Version: 1, Data: data}
		}), body(func(v, n string) fsm.Body { return &fsm.SecretDelete{Vault: v, Path: n} })},
		{"metadata", fsm.LimitSecretBytes, 1024, true,
			body(func(v, n string) fsm.Body { return &fsm.MetadataPut{Vault: v, Path: n} }), purge},
		{"workload", fsm.LimitWorkloads, 1, false,
			body(func(v, n string) fsm.Body { return &fsm.WorkloadPut{Workload: fsm.Workload{Name: v + "/" + n}} }),
			body(func(v, n string) fsm.Body {
				return &fsm.PrincipalDisable{Principal: "workload/" + v + "/" + n, Disabled: true}
			})},
		{"secret ID", fsm.LimitCredentials, 1, true, body(func(v, n string) fsm.Body {
			return &fsm.SecretIDPut{SecretID: fsm.SecretID{Hash: fsmtest.HashOf(v + n), Workload: v + "/w", Expires: expires}}
		}), body(func(v, n string) fsm.Body { return &fsm.CredentialRevoke{SecretID: fsmtest.HashOf(v + n)} })},
		{"certificate", fsm.LimitCredentials, 1, true, body(func(v, n string) fsm.Body {
			return &fsm.Certificate{Key: fsmtest.HashOf(v + n), Principal: "workload/" + v + "/w", Expires: expires}
		}), body(func(v, n string) fsm.Body { return &fsm.CredentialRevoke{Certificate: fsmtest.HashOf(v + n)} })},
		{"token", fsm.LimitLogins, 1, true,
			func(w *fixture, v, n string) fsm.Command { return w.login("workload/"+v+"/w", v+n) },
			body(func(v, n string) fsm.Body { return &fsm.TokenRevoke{Hash: fsmtest.HashOf(v + n)} })},
		{"role", fsm.LimitGrants, 1, true, body(func(v, n string) fsm.Body {
			return &fsm.RoleBinding{Role: "Writer", Principal: "user/alice", Vault: v, Path: n}
		}), body(func(v, n string) fsm.Body {
			return &fsm.RoleRevoke{Role: "Writer", Principal: "user/alice", Vault: v, Path: n}
		})},
		{"share", fsm.LimitGrants, 1, true, body(func(v, n string) fsm.Body { return &fsm.Share{ShareName: share(v, n)} }),
			body(func(v, n string) fsm.Body { return &fsm.ShareRemove{ShareName: share(v, n)} })},
		{"pipeline user", fsm.LimitGrants, 1, true, runners(false), runners(true)},
		{"pipeline", fsm.LimitPipelines, 1, true,
			body(func(v, n string) fsm.Body { return &fsm.PipelinePut{Pipeline: fsmtest.Pipeline(v, n), Create: true} }),
			body(func(v, n string) fsm.Body { return &fsm.PipelineDelete{Vault: v, Name: n} })},
		{"binding", fsm.LimitBindings, 1, true,
			body(func(v, n string) fsm.Body {
				return &fsm.ClaimBindingPut{Binding: fsmtest.Binding(v+"/"+n, "ci", v+"/w")}
			}),
			body(func(v, n string) fsm.Body { return &fsm.ClaimBindingDelete{Name: v + "/" + n} })},
		{"consumer of a shared secret", fsm.LimitConsumers, 1, true,
			func(w *fixture, v, n string) fsm.Command { return w.quotaConsumer("workload/"+v+"/w", n, "ml") },
			func(w *fixture, v, n string) fsm.Command {
				return w.Command("workload/"+v+"/w", "consume", "", &fsm.ConsumerLeave{ID: n})
			}},
		{"large consumer", fsm.LimitConsumers, 3, true,
			func(w *fixture, v, n string) fsm.Command { return w.largeConsumer("workload/"+v+"/w", n) },
			func(w *fixture, v, n string) fsm.Command {
				return w.Command("workload/"+v+"/w", "consume", "", &fsm.ConsumerLeave{ID: n})
			}},
		{"consumer of a user", fsm.LimitConsumers, 1, true,
			func(w *fixture, v, n string) fsm.Command { return w.quotaConsumer("user/alice", v+n, v) },
			body(func(v, n string) fsm.Body { return &fsm.ConsumerLeave{ID: v + n} })},
		{"rotation", fsm.LimitRotationBytes, 1028, true, body(func(v, n string) fsm.Body {
			return &fsm.RotationSet{Rotation: fsm.Rotation{Vault: v, Path: n, Target: "generated", Every: 1000}}
		}), body(func(v, n string) fsm.Body { return &fsm.RotationDelete{Vault: v, Path: n} })},
		{"lease role", fsm.LimitLeaseRoles, 1, true,
			func(w *fixture, v, n string) fsm.Command { return w.LeaseRole(v, n, v+n, "db1") },
			body(func(v, n string) fsm.Body { return &fsm.LeaseRoleDelete{Vault: v, Name: n} })},
		{"lease of a shared role", fsm.LimitLeases, 1, false,
			func(w *fixture, v, n string) fsm.Command { return lease(w, v+n, "workload/"+v+"/w", "") }, revokeLease},
		{"lease of a user's run", fsm.LimitLeases, 1, false,
			func(w *fixture, v, n string) fsm.Command { return lease(w, v+n, "user/alice", v+"/p") }, revokeLease},
	} {
		tested[c.limit] = true
		t.Run(c.name, func(t *testing.T) {
			w := newQuotaFixture(t)
			used, giver := func() int64 { return w.s.Usage("a").Used[c.limit] }, w.s.Usage("ml")
			w.ok(c.add(w, "a", "1"), w.do(&fsm.Delegation{Vault: "a", Quota: 2}), w.do(&fsm.Delegation{Vault: "b", Quota: 1}))
			filler := c.limit.Max(2) - c.each - used()
			w.addUsage("a", c.limit, filler)
			defer w.addUsage("a", c.limit, -filler)

			results := w.apply(c.add(w, "a", "2"), c.add(w, "a", "3"), c.add(w, "b", "3"))
			exceeded, _ := results[1].Value.(*fsm.QuotaExceeded)
			if results[0].Code != fsm.CodeOK || results[1].Code != fsm.CodeLimit || results[2].Code != fsm.CodeOK ||
				*exceeded != (fsm.QuotaExceeded{Vault: "a", Limit: c.limit, Quota: 2}) || used() != c.limit.Max(2) {
				t.Fatalf("%d used after %+v", used(), results)
			}
			if w.s.Usage("ml") != giver {
				t.Errorf("the giving vault is charged: %v", w.s.Usage("ml"))
			}
			w.ok(w.do(&fsm.Delegation{Vault: "a", Quota: 1}), c.remove(w, "a", "1"))
			if freed := used() == c.limit.Max(2)-c.each; freed != c.freed {
				t.Errorf("%d of %d used after removing one", used(), c.limit.Max(2))
			}
			w.want(fsm.CodeLimit, c.add(w, "a", "3"))
			w.ok(w.do(&fsm.Delegation{Vault: "a", Quota: 3}), c.add(w, "a", "3"))
		})
	}
	if len(tested) != int(fsm.NumLimits) {
		t.Errorf("only these limits are tested: %v", tested)
	}
}

func TestRotationIgnoresTheQuota(t *testing.T) {
	w := newQuotaFixture(t)
	w.ok(w.do(&fsm.Delegation{Vault: "ml", Quota: 1}),
		w.do(&fsm.RotationSet{Rotation: fsm.Rotation{Vault: "ml", Path: "db", Target: "generated", Every: 1000}}))
	for l := range fsm.NumLimits {
		w.addUsage("ml", l, l.Max(1))
		defer w.addUsage("ml", l, -l.Max(1))
	}
	w.want(fsm.CodeLimit, w.Put("ml", "db", 2))
	id := [16]byte{1}
	steps := []fsm.Body{&fsm.RotationBegin{Vault: "ml", Path: "db", ID: id, Version: 2, Old: 1, Data: fsmtest.Sealed("ml", "db", 2)}}
	states := []fsm.RotationState{
		fsm.RotationStaged, fsm.RotationApplied, fsm.RotationVerified, fsm.RotationPromoted, fsm.RotationRetiring,
		fsm.RotationRetired,
	}
	for i, to := range states[1:] {
		steps = append(steps, &fsm.RotationStep{Vault: "ml", Path: "db", ID: id, From: states[i], To: to})
	}
	w.ok(w.do(&fsm.RotationRun{Vault: "ml", Path: "db"}))
	for _, step := range steps {
		c := w.Command("node/n1", "rotation", "ml/db", step)
		c.Term = w.Term
		w.ok(c)
	}
}

// Consumers that crashed jobs left registered must not use up the vault's quota. They are deleted
// to make room for the consumers of new jobs.
func TestStaleConsumersMakeRoomInTheQuota(t *testing.T) {
	w := newQuotaFixture(t)
	w.ok(w.do(&fsm.Delegation{Vault: "a", Quota: 1}), w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "a/x"}}))
	for i := range fsm.LimitConsumers.Max(1) - 1 {
		w.ok(w.quotaConsumer("workload/a/w", fmt.Sprint(i), ""))
	}
	w.want(fsm.CodeLimit, w.largeConsumer("workload/a/x", "new"))
	w.later(10_000)
	w.ok(w.largeConsumer("workload/a/x", "new"))
}

func TestQuotaCountsReplacedLeaseRolesWithLeases(t *testing.T) {
	w := newQuotaFixture(t)
	w.ok(w.do(&fsm.Delegation{Vault: "a", Quota: 1}))
	for i := range fsm.LimitLeaseRoles.Max(1) {
		w.ok(w.LeaseRole("a", "db", fmt.Sprint("unused", i), "db1"), w.LeaseRole("a", "db", fmt.Sprint(i), "db1"))
		role, _ := w.s.LeaseRole("a", "db")
		w.ok(w.Lease(w.NewLease(role, fmt.Sprint(i), "workload/a/w")))
	}
	w.want(fsm.CodeLimit, w.LeaseRole("a", "db", "more", "db1"))
	w.ok(w.do(&fsm.LeaseRoleDelete{Vault: "a", Name: "db"}))
}

func TestRepeatedStopDoesNotStoreRotationsAgain(t *testing.T) {
	w := newQuotaFixture(t)
	w.ok(w.do(&fsm.RotationSet{Rotation: fsm.Rotation{Vault: "ml", Path: "db", Target: "generated", Every: 1000}}))
	stop := func(workload string) uint64 {
		w.ok(w.do(&fsm.PrincipalStop{
			Disable: fsm.PrincipalDisable{Principal: "workload/" + workload, Disabled: true},
			Rotate:  []fsm.RotationRun{{Vault: "ml", Path: "db"}},
		}))
		return w.s.Index(fsm.ObjRotation("ml", "db"))
	}
	if first := stop("a/w"); first != w.Index || stop("a/w") != first || stop("b/w") != first {
		t.Error("want only the first command to store the rotation")
	}
}

func TestEachVaultHasItsOwnLeaseQueue(t *testing.T) {
	w := newQuotaFixture(t)
	for _, v := range []string{"a", "b"} {
		w.ok(w.LeaseRole(v, "db", v, "db1"))
		role, _ := w.s.LeaseRole(v, "db")
		l := w.NewLease(role, v, "workload/"+v+"/w")
		w.ok(w.Lease(l), w.do(&fsm.LeaseRevoke{ID: l.ID}))
		if queue, _ := w.s.LeaseQueue(l.Queue(), w.s.Time(), "", 10); len(queue) != 1 || queue[0].ID != l.ID {
			t.Errorf("queue of %s: %+v", v, queue)
		}
	}
	if queues := w.s.LeaseQueues(); len(queues) != 2 {
		t.Errorf("queues: %v", queues)
	}
}

// One vault must not be able to delay the revocation of another vault's leases. Those leases are
// queued within a few LeaseSweep commands, regardless of how many bulk revocations (leaseMarks) the
// first vault creates.
func TestOneVaultCannotStarveTheSweep(t *testing.T) {
	w := newQuotaFixture(t)
	open := func(vault string, i int, expires int64) fsm.Lease {
		role, _ := w.s.LeaseRole("ml", "db")
		l := w.NewLease(role, fmt.Sprint(vault, i), "workload/"+vault+"/w")
		l.Pipeline, l.Login = vault+"/p", fsm.LoginScope(w.Token(l.Principal, l.Username))
		l.Expires = w.Now() + expires
		w.ok(w.Lease(l), w.Activate(l))
		return l
	}
	revokes := []*fsm.LeaseRevoke{
		{Of: fsm.LeasesOfPipeline, Name: "a/p"}, {Of: fsm.LeasesOfPrincipal, Name: "workload/a/w"},
	}
	for i := range 100 {
		if l := open("a", i, 600_000); i < 50 {
			revokes = append(revokes, &fsm.LeaseRevoke{Of: fsm.LeasesOfLogin, Name: l.Login})
		}
	}
	for i := range 10 {
		open("b", i, 600_000)
	}
	w.ok(w.revoke(fsm.LeasesOfPrincipal, "workload/b/w"))
	open("b", 10, 10_000)
	w.later(10_000)
	next := ""
	sweep := func(times int) {
		for range times {
			for _, r := range revokes {
				w.ok(w.do(r))
			}
			c := w.Sweep(0)
			c.Body = &fsm.LeaseSweep{Limit: 16, From: next}
			next = w.want(fsm.CodeOK, c).Value.(fsm.LeaseSwept).Next
		}
	}
	sweep(4)
	for i := range 11 {
		w.state(fmt.Sprint("b", i), fsm.LeaseRevoking)
	}
	sweep(20) // revoking again does not restart a mark
	w.state("a99", fsm.LeaseRevoking)
}
