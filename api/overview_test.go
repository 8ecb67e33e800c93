package api_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/fsm"
)

func TestOverviewIsFilteredByRole(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	f.failedLeases(1, 21)
	f.Put("ml", "db", "password", "hunter2")
	f.check(f.propose("user/alice", &fsm.RotationSet{
		Rotation: fsm.Rotation{Vault: "ml", Path: "db", Target: "command", Every: 1000},
	}))
	f.check(f.propose("node/n1", &fsm.RotationFail{
		Vault: "ml", Path: "db", From: fsm.RotationIdle, Message: "no route", RetryAt: f.tomorrow(),
	}))
	p := &pipelines{Cluster: f.Cluster, t: t, owner: f.Engineer}
	p.create("train")
	for variable, days := range map[string]int{"SOON": 6, "LATE": 20} {
		p.mustSet("train",
			variable+"="+encryptUntil(t, p.key("train"), variable, "x", time.Now().AddDate(0, 0, days).Unix()))
	}
	anonymous := f.User("nobody")
	for range 10 {
		_, _ = anonymous.Vaults().ListVaults(t.Context(), &hizov1.ListVaultsRequest{})
	}
	facts := []string{
		"could not be dropped", "fails: no route", "SOON expires", "LATE", "Denied at least 10 times", "no verified backup",
	}
	for as, want := range map[*apitest.Session]string{
		f.Engineer:                      "could not be dropped, fails: no route, SOON expires, Denied at least 10 times, no verified backup",
		f.User("olga", "PipelineOwner"): "SOON expires",
		anonymous:                       "",
	} {
		now, err := as.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		f.check(err)
		got := slices.DeleteFunc(slices.Clone(facts), func(fact string) bool {
			return !strings.Contains(now.String(), fact)
		})
		if strings.Join(got, ", ") != want || (now.Omitted == 1) != (as == f.Engineer) {
			t.Errorf("%s sees %q and %d more, want %q", as.Principal, got, now.Omitted, want)
		}
	}
}

// namesWith returns the names of the items of one kind in a caller's status.
func namesWith(t *testing.T, as *apitest.Session, kind hizov1.Condition) (names []string) {
	t.Helper()
	status := must(as.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{}))
	if !slices.Contains(status.Checked, kind.Topic()) {
		t.Errorf("%s was not checked", kind.Topic())
	}
	for _, item := range status.Items {
		if item.Kind == string(kind) {
			names = append(names, item.Name)
		}
	}
	return names
}

// Status and `hizo pipeline check` name a pipeline exactly while it is broken, in each way that it
// can break. The pipeline, workload, secret, lease role and upstream of a case have the case's name.
func TestOverviewNamesAPipelineThatCannotRun(t *testing.T) {
	t.Parallel()
	f, ctx := newFiller(t), t.Context()
	admin, p := f.Engineer, &pipelines{Cluster: f.Cluster, t: t, owner: f.Engineer}
	f.Vault("other")
	f.Put("other", "db", "password", "x")
	p.fields("second", "extra")

	store := func(n string) { p.fields(n, "username", "password") }
	remove := func(n string) { f.check(f.propose("user/alice", &fsm.SecretDelete{Vault: "ml", Path: n})) }
	revisions := 0
	putRole := func(n string) {
		revisions++
		f.check(f.propose("user/alice", &fsm.LeaseRolePut{Role: fsm.LeaseRole{
			Vault: "ml", Name: n, Revision: idOf(revisions), Target: "postgresql", Server: "db", AdminPath: n,
			DefaultTTL: 1000, MaxTTL: 1000, Limit: 1,
		}}))
	}
	deleteRole := func(n string) { f.check(f.propose("user/alice", &fsm.LeaseRoleDelete{Vault: "ml", Name: n})) }
	fillRole := func(n string) {
		f.check(f.propose("user/alice", &fsm.LeaseCreate{Lease: fsm.Lease{
			ID: idOf(revisions), Vault: "ml", Role: n, Revision: idOf(revisions), Server: "db",
			Principal: "user/alice", Username: n, Expires: f.tomorrow(), MaxExpires: f.tomorrow(),
		}}))
	}
	putUpstream := func(n string) {
		must(admin.Upstreams().PutUpstream(ctx, &hizov1.PutUpstreamRequest{
			Vault: "ml", Name: n, Kind: "postgresql", LeaseRole: "ml/" + n,
			Options: map[string]string{"host": "db.example", "database": "app"},
		}))
	}
	deleteUpstream := func(n string) { f.check(f.propose("user/alice", &fsm.UpstreamDelete{Vault: "ml", Name: n})) }
	forbid := func(action string) func(string) {
		return func(n string) {
			must(admin.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: n, Text: fmt.Sprintf(
				`forbid (principal == Hizo::Workload::"ml/%s", action == Hizo::Action::%q, resource);`, n, action)}))
		}
	}
	forbidElsewhere := func(n string) { // a run from the right address works
		must(admin.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: n, Text: fmt.Sprintf(
			`forbid (principal == Hizo::Workload::"ml/%s", action == Hizo::Action::"inject", resource)
			unless { context has addr && context.addr.isLoopback() };`, n)}))
	}
	encrypt := func(n string) { p.mustSet(n, "KEY="+p.encrypt(n, "KEY", "x")) }
	share := func(string) { f.Share("hizo://other/db", "ml") }
	share("")

	const field, lease, connect = "V=hizo://ml/NAME#password", "V=hizo-lease://ml/NAME#password", "V=hizo-connect://ml/NAME"
	for _, test := range []struct {
		name, variables string
		damage, repair  func(n string)
	}{
		{"deleted", field, remove, store},
		{"field-missing", field, func(n string) { p.fields(n, "username") }, store},
		{"part-missing", "V=pg://{hizo://ml/NAME#password}@db", func(n string) { p.fields(n, "username") }, store},
		{"wildcard-deleted", "*=hizo://ml/NAME#*", remove, store},
		{"wildcard-conflict", "*=hizo://ml/NAME#* *=hizo://ml/second#*", func(n string) { p.fields(n, "extra") }, store},
		{"unshared", "V=hizo://other/db#password", func(string) {
			must(admin.Vaults().RemoveShare(ctx, &hizov1.ShareRequest{Resource: "hizo://other/db", With: "ml"}))
		}, share},
		{"disabled", field, func(n string) {
			must(admin.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "ml/" + n}))
		}, func(n string) {
			must(admin.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "ml/" + n, Enable: true}))
		}},
		{"revoked", field, func(n string) {
			text := p.encrypt(n, "KEY", "x")
			p.mustSet(n, "KEY="+text)
			must(admin.Pipelines().RevokeEncryptedVariable(ctx,
				&hizov1.RevokeEncryptedVariableRequest{Vault: "ml", Name: n, Encrypted: text}))
		}, encrypt},
		{"inject-forbidden", field, forbid("inject"), forbidElsewhere},
		{"open-forbidden", field, forbid("open"), forbidElsewhere},
		{"lease-forbidden", lease, forbid("lease"), forbidElsewhere},
		{"connect-forbidden", connect, forbid("lease"), forbidElsewhere},
		{"role-deleted", lease, deleteRole, putRole},
		{"role-full", lease, fillRole, putRole},
		{"admin-deleted", lease, remove, store},
		{"upstream-deleted", connect, deleteUpstream, putUpstream},
		{"upstream-role-deleted", connect, deleteRole, putRole},
		{"upstream-admin-deleted", connect, remove, store},
		{"id-key-unpublished", field, func(n string) {
			must(admin.IDTokens().PutIDProvider(ctx, &hizov1.PutIDProviderRequest{Url: "https://id.example"}))
			must(admin.IDTokens().SetIDAudience(ctx, &hizov1.SetIDAudienceRequest{Vault: "ml", Pipeline: n, Audience: "sts"}))
		}, func(string) {
			key := must(admin.IDTokens().GetIDProvider(ctx, &hizov1.GetIDProviderRequest{})).Keys[0]
			must(admin.IDTokens().PublishIDKeys(ctx, &hizov1.PublishIDKeysRequest{Written: []string{key.Id}}))
		}},
	} {
		n := test.name
		expect := func(when string, want ...string) {
			t.Helper()
			check := must(admin.Pipelines().Check(ctx, &hizov1.CheckPipelineRequest{Vault: "ml", Name: n}))
			if got := namesWith(t, admin, hizov1.PipelineNotReady); !slices.Equal(got, want) || check.Ready != (want == nil) {
				t.Errorf("%s, %s: status names %q, and the check says %v", n, when, got, check)
			}
		}
		store(n)
		putRole(n)
		putUpstream(n)
		must(admin.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: "ml/" + n}))
		p.create(n, n)
		p.mustSet(n, strings.Fields(strings.ReplaceAll(test.variables, "NAME", n))...)
		encrypt(n)
		expect("at first")
		test.damage(n)
		expect("broken", "ml/"+n)
		if cause, ok := map[string]string{
			"role-full": "reached its limit", "role-deleted": "not found", "upstream-admin-deleted": "the admin secret",
		}[n]; ok {
			status := must(admin.Overview().GetOverview(ctx, &hizov1.GetOverviewRequest{}))
			if !slices.ContainsFunc(status.Items, func(item *hizov1.GetOverviewResponse_Item) bool {
				return item.Name == "ml/"+n && strings.Contains(item.Text, cause)
			}) {
				t.Errorf("%s: status does not say %q: %v", n, cause, status.Items)
			}
		}
		test.repair(n)
		expect("repaired")
	}
}

func TestOverviewNamesAFullVault(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	lena, bert := f.Team("a", "lena"), f.Team("b", "bert")
	expect := func(when string, want ...string) {
		t.Helper()
		for as, want := range map[*apitest.Session][]string{f.Engineer: want, lena: want, bert: nil} {
			if got := namesWith(t, as, hizov1.VaultQuotaReached); !slices.Equal(got, want) {
				t.Errorf("%s: %s sees %q, want %q", when, as.Principal, got, want)
			}
		}
	}
	setQuota := func(percent uint32) {
		must(f.Engineer.Vaults().Delegate(t.Context(), &hizov1.DelegateRequest{Name: "a", QuotaPercent: percent}))
	}
	setQuota(1)
	f.apply(int(fsm.LimitLeaseRoles.Max(1)), func(i int) fsm.Body {
		return &fsm.LeaseRolePut{Role: fsm.LeaseRole{
			Vault: "a", Name: fmt.Sprint(i), Revision: idOf(i), Target: "redis", Server: "db", AdminPath: "admin",
			DefaultTTL: 1000, MaxTTL: 1000, Limit: 1,
		}}
	})
	expect("full", "a")
	setQuota(2)
	expect("with a higher quota")
	setQuota(1)
	f.check(f.propose("user/alice", &fsm.LeaseRoleDelete{Vault: "a", Name: "0"}))
	expect("after a deletion")
}

// quotaOfRotations is a rotation engine whose CheckQuota fails on request.
type quotaOfRotations struct {
	*rotate.Engine
	full *atomic.Bool
}

func (q quotaOfRotations) CheckQuota(*fsm.Store, string) error {
	if q.full.Load() {
		return errors.New("full")
	}
	return nil
}

func TestOverviewNamesARotationThatCannotStart(t *testing.T) {
	t.Parallel()
	var full atomic.Bool
	opts := alone(api.Limits{})
	opts.Configure = func(c *api.Config) { c.Rotations = quotaOfRotations{rotate.New(rotate.Config{}), &full} }
	f := &filler{Cluster: apitest.Start(t, opts), t: t}
	expect := func(when string, want ...string) {
		t.Helper()
		if got := namesWith(t, f.Engineer, hizov1.RotationNotReady); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", when, got, want)
		}
	}
	f.Vault("ml")
	f.check(f.propose("user/alice", &fsm.RotationSet{Rotation: fsm.Rotation{
		Vault: "ml", Path: "db", Target: "redis", Every: 1000, Options: fsm.TargetOptions{{Name: "admin", Value: "ml/admin"}},
	}}))
	expect("without an admin secret", "ml/db")
	f.Put("ml", "admin", "password", "x")
	expect("before the first version")
	f.Put("ml", "db", "password", "x")
	for _, path := range []string{"admin", "db"} {
		f.check(f.propose("user/alice", &fsm.SecretDelete{Vault: "ml", Path: path}))
		expect(path+" is deleted", "ml/db")
		f.Put("ml", path, "password", "x")
		expect(path + " is stored again")
	}
	full.Store(true)
	expect("at twice the quota", "ml/db")
}

// A revoked user can log in until it is dropped, so status does not wait for the last retry.
func TestOverviewNamesARevocationThatFails(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	f.failedLeases(1, 1)
	f.check(f.propose("user/alice", &fsm.LeaseRetry{IDs: [][16]byte{idOf(0)}}))
	for _, step := range []struct {
		outcome fsm.LeaseOutcome
		items   int
	}{{fsm.LeaseOutcome{}, 0}, {fsm.LeaseOutcome{ID: idOf(0)}, 1}, {fsm.LeaseOutcome{ID: idOf(0), Dropped: true}, 0}} {
		l, _ := f.Leader().Store().Lease(idOf(0))
		step.outcome.Changed = l.Changed
		f.check(f.propose("user/alice", &fsm.LeaseOutcomes{Outcomes: []fsm.LeaseOutcome{step.outcome}}))
		if got := namesWith(t, f.Engineer, hizov1.LeaseRevocationFailing); len(got) != step.items {
			t.Errorf("after %+v: %q", step.outcome, got)
		}
	}
}

func TestOverviewFindsDenialsAmongManyRecords(t *testing.T) {
	t.Parallel()
	clock := new(clustertest.Clock)
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}})
	bob := c.User("bob")
	for n := range 10 {
		if got := namesWith(t, c.Engineer, hizov1.DenialsBurst); len(got) > 0 {
			t.Errorf("bursts after %d denials: %v", n, got)
		}
		_, err := bob.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{Vault: "ml", Path: "db"})
		if why(err) != hizov1.ReasonPermissionDenied {
			t.Fatal(err)
		}
	}
	for range 60 {
		c.Must(fsm.Command{
			Principal: "user/eve", Audits: slices.Repeat([]fsm.Audit{{Action: "whoami", Decision: fsm.Denied}}, 100),
		})
	}
	if got := namesWith(t, c.Engineer, hizov1.DenialsBurst); !slices.Equal(got, []string{"user/bob", "user/eve"}) {
		t.Errorf("bursts: %v", got)
	}
	clock.Advance(11 * time.Minute)
	if got := namesWith(t, c.Engineer, hizov1.DenialsBurst); len(got) > 0 {
		t.Errorf("bursts after 11 minutes: %v", got)
	}
}

func TestAMemberWithAFullDiskDoesNotWork(t *testing.T) {
	t.Parallel()
	var stalled, full atomic.Bool
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1},
		Wrap:    func(_ string, n api.Node) api.Node { return failing{n, &stalled, &full} },
	})
	for _, want := range []bool{true, false} {
		full.Store(!want)
		got, err := c.Engineer.Cluster().Members(t.Context(), &hizov1.MembersRequest{})
		if err != nil || got.GetMembers()[0].GetWorking() != want {
			t.Errorf("want working %t: %v, %v", want, got, err)
		}
	}
}

func TestFindListsEachAllowedNameOnce(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	f.Vault("ml-eu") // sorts before "ml/"
	want := []string{"workload/ml/train", "workload-train"}
	for i := range 450 {
		want = append(want, fmt.Sprintf("%s/train/%03d", []string{"ml-eu", "ml"}[i/225], i))
	}
	f.each(450, func(i int) error {
		vault, path, _ := strings.Cut(want[i+2], "/")
		f.Put(vault, path, "password", "hunter2")
		return nil
	})
	train := f.Workload("ml/train",
		`permit(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"list", resource == Hizo::Vault::"ml");`)
	for _, test := range []struct {
		as   *apitest.Session
		text string
		want []string
	}{
		{f.Engineer, "TRAIN", want}, {f.Engineer, "007 eu", want[9:10]}, {f.Engineer, "hunter2", nil},
		{train, "", want[227:]}, {f.User("nobody"), "", nil},
	} {
		var got []string
		for req, more := (&hizov1.FindRequest{Text: test.text}), true; more; more = req.After != "" {
			page, err := test.as.Overview().Find(t.Context(), req)
			f.check(err)
			for _, item := range page.Items {
				got = append(got, item.Name)
			}
			got, req.After = append(got, page.ClosedVaults...), page.Next
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s finds for %q: %v", test.as.Principal, test.text, got)
		}
	}
	store := f.Leader().Store()
	for rec := range store.AuditRecords(0, store.AuditSize()) {
		if strings.Contains(rec.Detail+rec.Resource, "hunter2") {
			t.Errorf("the record %d shows what was searched for", rec.Seq)
		}
	}
}
