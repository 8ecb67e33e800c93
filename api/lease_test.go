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

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// hook is a callback that runs around a call to the database server. Its argument is the database
// user that the call acts on.
type hook func(u target.User) error

// gates runs hooks before and after each call to the database server. Tests use the hooks to kill
// nodes at those points.
type gates struct {
	target.Users
	mu     sync.Mutex
	before map[string]hook // hooks, keyed by "create", "drop" or "renew"
	after  map[string]hook
}

func (g *gates) set(when map[string]hook, stage string, f hook) {
	g.mu.Lock()
	defer g.mu.Unlock()
	when[stage] = f
}

func (g *gates) through(stage string, u target.User, call func() error) error {
	g.mu.Lock()
	before, after := g.before[stage], g.after[stage]
	g.mu.Unlock()
	if before != nil {
		if err := before(u); err != nil {
			return err
		}
	}
	err := call()
	if after != nil && err == nil {
		err = after(u)
	}
	return err
}

func (g *gates) Create(ctx context.Context, u target.User) error {
	return g.through("create", u, func() error { return g.Users.Create(ctx, u) })
}

func (g *gates) Renew(ctx context.Context, u target.User) error {
	return g.through("renew", u, func() error { return g.Users.Renew(ctx, u) })
}

func (g *gates) Drop(ctx context.Context, u target.User) error {
	return g.through("drop", u, func() error { return g.Users.Drop(ctx, u) })
}

func (g *gates) DryRun(ctx context.Context, u target.User) error {
	return target.DryRunUser(ctx, g.Users, u)
}

// leases is a cluster with the lease role ml/db on a real PostgreSQL server, and the workload
// train, which may get leases from that role.
type leases struct {
	*apitest.Cluster
	t     *testing.T
	pg    *servertest.Postgres
	clock *clustertest.Clock
	train *apitest.Session
	gates map[string]*gates // keyed by node id
}

func startLeases(t *testing.T) *leases {
	t.Helper()
	l := &leases{t: t, pg: servertest.StartPostgres(t), clock: &clustertest.Clock{}, gates: map[string]*gates{}}
	for _, id := range []string{"n1", "n2", "n3"} {
		l.gates[id] = &gates{
			Users: postgres.NewUsers(), before: map[string]hook{}, after: map[string]hook{},
		}
	}
	l.Cluster = apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Clock: l.clock},
		Leases: func(id string) *lease.Engine {
			return lease.New(lease.Config{
				Users: map[string]target.Users{"postgresql": l.gates[id]}, MinInterval: 10 * time.Millisecond,
			})
		},
	})
	l.Vault("ml")
	l.pg.CreateLeaseAdmins(t, "admin", "maker", "boss")
	l.putAdmin("pg-admin", "maker")
	l.role()
	l.train = l.Workload("ml/train",
		`permit (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"lease", resource in Hizo::Vault::"ml");`)
	return l
}

func (l *leases) role() {
	l.t.Helper()
	l.must(l.Engineer.Leases().PutRole(l.t.Context(), &hizov1.PutLeaseRoleRequest{
		Vault: "ml", Name: "db", Kind: "postgresql", Config: l.pg.Config(), Admin: "ml/pg-admin", TtlSeconds: 600,
		MaxTtlSeconds: 1200,
	}))
}

func (l *leases) must(_ any, err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// issued is a lease with its decrypted credential.
type issued struct {
	*hizov1.Lease
	username, password string
}

func (l *leases) issue(ctx context.Context, who *apitest.Session, role string) (*issued, error) {
	l.t.Helper()
	key, err := hybrid.NewKey()
	if err != nil {
		return nil, err
	}
	out, err := who.Leases().Issue(ctx, &hizov1.IssueLeaseRequest{
		Vault: "ml", Role: role, ExecutionKey: key.Public(), Execution: "run 1",
	})
	if err != nil {
		return nil, err
	}
	to := inject.LeaseTarget{
		Cluster: out.GetClusterId(), Principal: who.Principal, Vault: "ml", Role: role, Lease: out.GetLease().GetId(),
	}
	from, err := inject.NewReceiver(key, out.GetResponseKey())
	if err != nil {
		return nil, err
	}
	to.Field = "username"
	username, err := inject.OpenLease(from, to, out.GetSealedUsername())
	if err != nil {
		return nil, err
	}
	if _, err := inject.OpenLease(from, to, out.GetSealedPassword()); err == nil {
		l.t.Error("the password opens as a user name")
	}
	to.Field = "password"
	password, err := inject.OpenLease(from, to, out.GetSealedPassword())
	if err != nil {
		return nil, err
	}
	return &issued{out.GetLease(), string(username.Reveal()), string(password.Reveal())}, nil
}

func (l *leases) mustIssue() *issued {
	l.t.Helper()
	got, err := l.issue(l.t.Context(), l.train, "db")
	if err != nil {
		l.t.Fatal(err)
	}
	return got
}

// users returns the database users that leases have created on the server.
func (l *leases) users() []string {
	l.t.Helper()
	return l.pg.Query(l.t,
		`SELECT rolname::text FROM pg_roles WHERE rolname LIKE 'hizo%' AND rolname <> 'hizo_leases' ORDER BY 1`)
}

func (l *leases) awaitUsers(want ...string) {
	l.t.Helper()
	slices.Sort(want)
	l.Await(fmt.Sprintf("the users %v at the server", want), func() bool { return slices.Equal(l.users(), want) })
}

// later advances the clock by d. Cluster time follows only small clock jumps, so it advances in
// steps, and commits a log entry after each step.
func (l *leases) later(d time.Duration) {
	l.t.Helper()
	for d > 0 {
		step := min(d, 4*time.Minute)
		d -= step
		l.clock.Advance(step)
		l.Must(fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})
	}
}

func (l *leases) show(id string) (*hizov1.Lease, error) {
	return l.Engineer.Leases().Get(l.t.Context(), &hizov1.GetLeaseRequest{Id: id})
}

// These subtests share one cluster, because they kill no nodes. The lease lifecycle subtest runs
// last, because it advances the clock and so ages the tokens.
func TestLeases_Slow(t *testing.T) {
	t.Parallel()
	l := startLeases(t)
	for _, c := range []struct {
		name string
		test func(*testing.T, *leases)
	}{
		{"rights", leaseTakesARight}, {
			"outlive their admin", leasesOutliveTheirAdmin,
		}, {"a user that stays", leaseUserWithObjects},
		{"of one job", leasesOfOneJob}, {"in the status", leaseFailuresInTheStatus},
		{"dry run", leaseRoleDryRun}, {"burst", leasesOfABurst}, {"replaced administrators", leasesOfReplacedAdmins},
		{
			"over before it is released", leaseOverBeforeItsRelease,
		}, {"one run", leaseIsAUserForOneRun}, {"end with their identity", leasesEndWithTheirIdentity},
	} {
		t.Run(c.name, func(t *testing.T) {
			l.t = t
			l.role()
			c.test(t, l)
		})
		l.Engineer = l.Login("alice")
		if t.Failed() {
			return // a failed subtest's leftovers would affect the next one
		}
	}
}

// Status names a role whose last lease failed, until a lease is issued or the role or its admin
// secret is changed, under any leader. A caller who cannot list the role sees its pipelines
// instead.
func leaseFailuresInTheStatus(t *testing.T, l *leases) {
	ctx, c := t.Context(), neighbors{l.Cluster, t}
	must(l.Engineer.Upstreams().PutUpstream(ctx, &hizov1.PutUpstreamRequest{
		Vault: "ml", Name: "proxied", Kind: "postgresql", LeaseRole: "ml/db",
		Options: map[string]string{"host": "db.example", "database": "app"},
	}))
	c.job("ml/direct", name.LeaseScheme+"ml/db#password")
	c.job("ml/proxied", name.ConnectScheme+"ml/proxied")
	l.putAdmin("flaky", "boss")
	putRole := func() { l.must(l.putRole("flaky")) }
	putRole()
	owner := l.User("paul", "PipelineOwner")
	failing := func(as *apitest.Session) (items []string) {
		for _, item := range must(as.Overview().GetOverview(ctx, &hizov1.GetOverviewRequest{})).Items {
			if slices.Contains([]string{"ml/db", "ml/direct", "ml/proxied"}, item.Name) {
				items = append(items, item.Kind+":"+item.Name)
			}
		}
		return items
	}
	for fix, apply := range map[string]func(){
		"a new lease": func() {
			l.must(l.train.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: l.mustIssue().Id}))
		},
		"a change of the role": putRole,
		"a new admin secret":   func() { l.putAdmin("flaky", "boss") },
	} {
		for _, g := range l.gates {
			g.set(g.before, "create", func(target.User) error { return errors.New("down") })
		}
		if _, err := l.issue(ctx, l.train, "db"); apitest.Reason(err) != hizov1.ReasonTarget {
			t.Errorf("a lease from a failing server: %v", err)
		}
		for _, g := range l.gates {
			g.set(g.before, "create", nil)
		}
		if fix == "a new lease" {
			leader := l.Leader()
			l.Transfer(leader, l.Nodes[(slices.Index(l.Nodes, leader)+1)%len(l.Nodes)])
		}
		for as, want := range map[*apitest.Session][]string{
			l.Engineer: {"lease.role-failing:ml/db"},
			owner:      {"pipeline.not-ready:ml/direct", "pipeline.not-ready:ml/proxied"},
		} {
			if got := failing(as); !slices.Equal(got, want) {
				t.Errorf("before %s, %s sees %q, want %q", fix, as.Principal, got, want)
			}
		}
		apply()
		if got := append(failing(l.Engineer), failing(owner)...); got != nil {
			t.Errorf("after %s: %q", fix, got)
		}
	}
	l.later(11 * time.Minute)
	l.awaitUsers()
}

// All clocks jump forward while a database user is being created, so the lease expires before it is
// returned to the caller. The caller's token stays valid, and a retry gets a new lease.
func leaseOverBeforeItsRelease(t *testing.T, l *leases) {
	var got *issued
	for name, step := range map[string]func(){
		"by the record of its release": func() { l.clock.Advance(2 * fsm.LeaseDeadline) },
		"by an earlier one":            func() { l.later(11 * time.Minute) },
	} {
		var once sync.Once
		for _, g := range l.gates {
			g.set(g.after, "create", func(target.User) error {
				once.Do(step)
				return nil
			})
			defer g.set(g.after, "create", nil)
		}
		var err error
		if got, err = l.issue(t.Context(), l.train, "db"); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if err := l.pg.Login(got.username, got.password); err != nil {
			t.Errorf("%s: the second one's user: %v", name, err)
		}
	}
	l.later(11 * time.Minute)
	_, err := l.train.Leases().Renew(t.Context(), &hizov1.RenewLeaseRequest{Id: got.Id})
	if reason := apitest.Reason(err); reason != hizov1.ReasonNotFound && reason != hizov1.ReasonExpired {
		t.Errorf("an expired lease is renewed: %v", err)
	}
	l.awaitUsers()
}

func leaseIsAUserForOneRun(t *testing.T, l *leases) {
	ctx := t.Context()
	got := l.mustIssue()
	if err := l.pg.Login(got.username, got.password); err != nil {
		t.Fatalf("the leased user gets in: %v", err)
	}
	if got.State != "active" || got.Username != got.username || !strings.HasPrefix(got.username, "hizo_") ||
		got.Principal != "workload/ml/train" || got.AdminVersion == 0 {
		t.Errorf("lease %+v", got.Lease)
	}
	records, err := l.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Resource: "ml/db", Action: "lease"})
	if err != nil {
		t.Fatal(err)
	}
	last := records.GetRecords()
	if len(last) < 2 {
		t.Fatalf("%d records of the lease, want that of its making and that of its release", len(last))
	}
	for _, r := range last[:2] { // records are ordered newest first
		if r.GetPrincipal() != "workload/ml/train" || !strings.Contains(r.GetDetail(), got.username) ||
			r.GetReason() != "run 1" {
			t.Errorf("record %+v", r)
		}
	}
	if admin, err := l.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{
		Resource: "ml/pg-admin", Action: "lease.admin",
	}); err != nil || len(admin.GetRecords()) == 0 {
		t.Errorf("reading the administrator's credential left %d records (%v)", len(admin.GetRecords()), err)
	}

	l.later(8 * time.Minute)
	renewed, err := l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: got.Id})
	if err != nil || renewed.GetExpiresUnix() < got.ExpiresUnix+470 {
		t.Fatalf("renewed to %d, was %d (%v)", renewed.GetExpiresUnix(), got.ExpiresUnix, err)
	}
	if _, err := l.Engineer.Leases().Renew(ctx,
		&hizov1.RenewLeaseRequest{Id: got.Id}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("somebody else renews: %v", err)
	}
	renewed, err = l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: got.Id, TtlSeconds: 1200})
	if err != nil || renewed.GetExpiresUnix() != got.MaxExpiresUnix {
		t.Errorf("renewed to %d, the longest is %d (%v)", renewed.GetExpiresUnix(), got.MaxExpiresUnix, err)
	}
	l.later(11 * time.Minute)
	if err := l.pg.Login(got.username, got.password); err != nil {
		t.Errorf("the renewed user gets in: %v", err)
	}
	l.later(2 * time.Minute)
	l.awaitUsers()
	if err := l.pg.Login(got.username, got.password); err == nil {
		t.Error("the user of an expired lease gets in")
	}
	// Renew returns EXPIRED until the database user's removal has committed; after that the lease
	// no longer exists.
	_, err = l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: got.Id})
	if reason := apitest.Reason(err); reason != hizov1.ReasonNotFound && reason != hizov1.ReasonExpired {
		t.Errorf("an expired lease is renewed: %v", err)
	}
}

func leaseTakesARight(t *testing.T, l *leases) {
	ctx := t.Context()
	other := l.Workload("ml/other", "")
	if _, err := l.issue(ctx, other, "db"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a workload without a grant leases: %v", err)
	}
	if _, err := l.issue(ctx, l.Engineer, "db"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("an engineer leases: %v", err)
	}
	if _, err := l.issue(ctx, l.train, "none"); apitest.Reason(err) != hizov1.ReasonNotFound {
		t.Errorf("a lease of a role that is not there: %v", err)
	}
	bob := l.User("bob", "Operator", "PipelineOwner", "Auditor")
	if _, err := bob.Leases().PutRole(ctx, &hizov1.PutLeaseRoleRequest{
		Vault: "ml", Name: "x", Kind: "nothing", Config: l.pg.Config(), Admin: "ml/pg-admin",
	}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("somebody else than a SecurityEngineer makes a role: %v", err)
	}
	got := l.mustIssue()
	olga := l.User("olga", "Operator", "PipelineOwner")
	for name, s := range map[string]*apitest.Session{"another workload": other, "an Operator": olga, "an Auditor": bob} {
		listing, reading, changing := hizov1.ReasonPermissionDenied, hizov1.ReasonNotFound, hizov1.ReasonNotFound
		if s == bob {
			listing, reading, changing = "", "", hizov1.ReasonPermissionDenied
		}
		if _, err := s.Leases().Get(ctx, &hizov1.GetLeaseRequest{Id: got.Id}); apitest.Reason(err) != reading {
			t.Errorf("%s sees it: %v", name, err)
		}
		if _, err := s.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: got.Id}); apitest.Reason(err) != changing {
			t.Errorf("%s revokes it: %v", name, err)
		}
		if _, err := s.Leases().List(ctx, &hizov1.ListLeasesRequest{Role: "ml/db"}); apitest.Reason(err) != listing {
			t.Errorf("%s lists a role's: %v", name, err)
		}
		if _, err := s.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: got.Id}); apitest.Reason(err) != changing {
			t.Errorf("%s renews it: %v", name, err)
		}
	}
	own, err := l.train.Leases().List(ctx, &hizov1.ListLeasesRequest{Identity: "workload/ml/train"})
	if err != nil || len(own.GetLeases()) != 1 {
		t.Errorf("one's own: %v, %v", own, err)
	}

	// Renewals fail once the permission is revoked.
	l.must(l.Engineer.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "workload-train"}))
	if _, err := l.train.Leases().Renew(ctx,
		&hizov1.RenewLeaseRequest{Id: got.Id}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("renewed without a grant: %v", err)
	}
	// The workloads that run a pipeline may use the lease roles that the pipeline references,
	// unless a forbid policy denies that.
	l.must(l.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "ml", Name: "nightly"}))
	l.must(l.Engineer.Pipelines().SetIdentities(ctx, &hizov1.SetIdentitiesRequest{
		Vault: "ml", Name: "nightly", Add: []string{"ml/train"},
	}))
	l.must(l.Engineer.Pipelines().SetVariables(ctx,
		&hizov1.SetVariablesRequest{Vault: "ml", Name: "nightly", Set: []*hizov1.PipelineVariable{
			{Name: "DB_PASSWORD", Reference: "hizo-lease://ml/db#password"},
		}}))
	of, err := l.issue(ctx, l.train, "db")
	if err != nil || of.Pipeline != "ml/nightly" {
		t.Fatalf("granted by its pipeline: %+v, %v", of, err)
	}
	l.must(l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: of.Id}))
	l.must(l.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "not-today",
		Text: `forbid (principal, action == Hizo::Action::"lease", resource == Hizo::LeaseRole::"ml/db");`,
	}))
	if _, err := l.issue(ctx, l.train, "db"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a forbid does not win: %v", err)
	}
	l.must(l.Engineer.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Pipeline: "ml/nightly"}))
	l.awaitUsers(got.username)
	once := client.WithRequestID(ctx, client.NewRequestID())
	l.must(l.train.Leases().Revoke(once, &hizov1.RevokeLeasesRequest{Id: got.Id}))
	l.awaitUsers()
	l.Await("the lease to be gone", func() bool {
		id, err := fsm.ParseLease(got.Id)
		_, there := l.Leader().Store().Lease(id)
		return err == nil && !there
	})
	if _, err := l.train.Leases().Revoke(once, &hizov1.RevokeLeasesRequest{Id: got.Id}); err != nil {
		t.Errorf("a retry, when the lease is gone: %v", err)
	}
	for who, s := range map[string]*apitest.Session{"its owner": l.train, "an engineer": l.Engineer} {
		_, err := s.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: got.Id})
		if apitest.Reason(err) != hizov1.ReasonNotFound || !strings.Contains(fmt.Sprint(err), "lease not found") {
			t.Errorf("a lease that is gone, revoked by %s: %v", who, err)
		}
		if _, err := s.Leases().Get(ctx,
			&hizov1.GetLeaseRequest{Id: got.Id}); apitest.Reason(err) != hizov1.ReasonNotFound {
			t.Errorf("a lease that is gone, shown to %s: %v", who, err)
		}
	}
	records, err := l.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{
		Action: "lease.revoke", Principal: "workload/ml/train",
	})
	if err != nil || len(records.GetRecords()) != 3 {
		t.Fatalf("%d records of the three, %v", len(records.GetRecords()), err)
	}
	for _, r := range records.GetRecords() {
		if !strings.Contains(r.GetDetail(), "lease "+got.Id) {
			t.Errorf("the record does not name the lease: %v", r)
		}
	}
	l.must(l.Engineer.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "not-today"}))
}

func leasesEndWithTheirIdentity(t *testing.T, l *leases) {
	ctx := t.Context()
	for name, end := range map[string]func() error{
		"identity": func() error {
			_, err := l.Engineer.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Identity: "workload/ml/train"})
			return err
		},
		"role": func() error {
			_, err := l.Engineer.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Role: "ml/db"})
			return err
		},
		"secret": func() error { // same command as rotating the admin credential with --revoke-issued
			_, err := l.Leader().Propose(ctx, fsm.Command{
				Principal: "node/n1", Audits: []fsm.Audit{{Action: "rotation", Decision: fsm.Allowed}},
				Body: &fsm.LeaseRevoke{Of: fsm.LeasesOfAdmin, Name: "ml/pg-admin", Version: 2},
			})
			return err
		},
	} {
		a, b := l.mustIssue(), l.mustIssue()
		l.awaitUsers(a.username, b.username)
		if err := end(); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if _, err := l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: a.Id}); err == nil {
			t.Errorf("%s: renewed after the revocation had committed", name)
		}
		l.awaitUsers()
	}
	l.mustIssue()
	l.must(l.Engineer.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "ml/train"}))
	l.awaitUsers()
}

// The admin credential can be rotated while leases exist, because it is read anew for each use.
func leasesOutliveTheirAdmin(t *testing.T, l *leases) {
	ctx := t.Context()
	got := l.mustIssue()
	l.putAdmin("pg-admin", "boss")
	next := l.mustIssue()
	if next.AdminVersion != 2 {
		t.Errorf("made with version %d", next.AdminVersion)
	}
	if err := l.pg.Login(got.username, got.password); err != nil {
		t.Errorf("the first lease: %v", err)
	}
	l.must(l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: got.Id}))
	l.must(l.Engineer.Leases().DeleteRole(ctx, &hizov1.LeaseRoleRequest{Vault: "ml", Name: "db"}))
	l.awaitUsers()
}

// stop kills a node's Raft instance while one of the node's API calls is in progress.
func (l *leases) stop(n *clustertest.Node) (killed <-chan struct{}) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		l.Cluster.Cluster.Kill(n) // keep the API server running, since this runs inside one of its calls
	}()
	l.Await("another leader", func() bool {
		for _, other := range l.Nodes {
			if other != n && other.Leading() {
				return true
			}
		}
		return false
	})
	return done
}

// The leader is killed at each step of a lease's lifecycle. The client retries with the same
// request id, and gets exactly one working database user. In the end, no database user and no lease
// remain.
func TestLeaseLosesLeaders_Slow(t *testing.T) {
	t.Parallel()
	l := startLeases(t)
	for _, stage := range []string{"before create", "after create", "before drop", "after drop"} {
		leader := l.Leader()
		g := l.gates[leader.ID]
		when, call, _ := strings.Cut(stage, " ")
		at := g.before
		if when == "after" {
			at = g.after
		}
		var once sync.Once
		var first []string
		lost := make(chan (<-chan struct{}), 1)
		g.set(at, call, func(target.User) error {
			once.Do(func() {
				first = l.users()
				lost <- l.stop(leader)
			})
			return nil
		})
		got := l.mustIssue()
		if err := l.pg.Login(got.username, got.password); err != nil {
			t.Errorf("%s: the user: %v", stage, err)
		}
		if call == "create" {
			<-<-lost
			// wait until the first attempt's database user has passed its deadline and has been
			// dropped a second time
			l.later(6 * time.Minute)
			if stage == "after create" && (len(first) != 1 || first[0] == got.username) {
				t.Errorf("%s: the first try had made %v, the second %s", stage, first, got.username)
			}
			l.awaitUsers(got.username)
		}
		l.must(l.train.Leases().Revoke(t.Context(), &hizov1.RevokeLeasesRequest{Id: got.Id}))
		if call == "drop" {
			<-<-lost
		}
		l.awaitUsers()
		l.later(6 * time.Minute)
		l.Await("no lease", func() bool {
			left, _ := l.Leader().Store().Leases("", "", "", 10)
			return len(left) == 0
		})
		g.set(at, call, nil)
		l.Restart(leader)
		l.AwaitReady()
	}
}

// An unreachable database server delays only the revocations of its own leases. The cluster retries
// those revocations, and then marks the leases as irrevocable. The test then lists these leases,
// requests another retry, and clears them.
func TestLeaseServerDown_Slow(t *testing.T) {
	t.Parallel()
	l := startLeases(t)
	ctx := t.Context()
	second := servertest.StartPostgres(t)
	l.must(l.Engineer.Secrets().Put(ctx,
		&hizov1.PutRequest{Vault: "ml", Path: "second-admin", Fields: map[string][]byte{
			"username": []byte(second.User), "password": []byte(second.Password),
		}}))
	l.must(l.Engineer.Leases().PutRole(ctx, &hizov1.PutLeaseRoleRequest{
		Vault: "ml", Name: "second", Kind: "postgresql", Config: second.Config(), Admin: "ml/second-admin",
	}))
	var down []*issued
	for range 3 {
		got, err := l.issue(ctx, l.train, "second")
		if err != nil {
			t.Fatal(err)
		}
		down = append(down, got)
	}
	up := l.mustIssue()
	second.Stop(t)
	l.must(l.Engineer.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Identity: "workload/ml/train"}))
	l.awaitUsers()
	l.Await("the lease at the server that is up to go", func() bool {
		_, err := l.show(up.Id)
		return apitest.Reason(err) == hizov1.ReasonNotFound
	})
	l.Await("the first tries", func() bool {
		s, err := l.show(down[0].Id)
		return err == nil && s.GetState() == "revoking" && s.GetFailures() > 0 && s.GetLastError() != "" &&
			s.GetRetryUnix() > 0
	})
	if s, _ := l.show(down[0].Id); strings.Contains(s.GetLastError(), second.Password) {
		t.Error("the error holds the administrator's password")
	}
	if _, err := l.issue(ctx, l.train, "second"); apitest.Reason(err) != hizov1.ReasonTarget {
		t.Errorf("a lease at a server that is down: %v", err)
	}
	// Advance time until the leases are marked irrevocable.
	l.Await("failed leases", func() bool {
		l.later(3 * time.Minute)
		irrevocable, _ := l.Leader().Store().IrrevocableLeases("", 10)
		return len(irrevocable) >= 3
	})
	l.Engineer = l.Login("alice")
	bob := l.User("bob", "Operator")
	irrevocable, err := bob.Leases().ListFailed(ctx, &hizov1.ListFailedLeasesRequest{})
	if err != nil || len(irrevocable.GetLeases()) < 3 || irrevocable.GetLeases()[0].GetState() != "failed" {
		t.Fatalf("failed leases %v, %v", irrevocable, err)
	}
	other := l.Workload("ml/other", "")
	if _, err := other.Leases().ListFailed(ctx,
		&hizov1.ListFailedLeasesRequest{}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a workload sees failed leases: %v", err)
	}
	l.must(bob.Leases().ClearFailed(ctx, &hizov1.FailedLeasesRequest{Ids: []string{down[0].Id}}))
	if _, err := l.show(down[0].Id); apitest.Reason(err) != hizov1.ReasonNotFound {
		t.Errorf("cleared: %v", err)
	}
	second.Start(t)
	out, err := bob.Leases().RetryFailed(ctx, &hizov1.FailedLeasesRequest{All: true})
	if err != nil || out.GetLeases() < 2 {
		t.Fatalf("retried %v: %v", out, err)
	}
	// clearing a lease leaves its database user on the server, as documented
	want := []string{down[0].username}
	l.Await("the users at the second server to go", func() bool {
		l.later(time.Minute)
		return slices.Equal(second.Query(t, `SELECT rolname::text FROM pg_roles WHERE rolname LIKE 'hizo%' ORDER BY 1`),
			want)
	})
}

// If the database server fails to drop one user, the revocations of other leases must still
// proceed.
func leaseUserWithObjects(t *testing.T, l *leases) {
	stuck := l.mustIssue()
	reject := errors.New("this server's words may hold " + stuck.password)
	for _, g := range l.gates {
		g.set(g.before, "drop", func(u target.User) error {
			if u.Name == stuck.username {
				return reject
			}
			return nil
		})
	}
	var others []*issued
	for range 5 {
		others = append(others, l.mustIssue())
	}
	l.must(l.Engineer.Leases().Revoke(t.Context(), &hizov1.RevokeLeasesRequest{Role: "ml/db"}))
	l.awaitUsers(stuck.username)
	for _, o := range others {
		l.Await("the lease to go", func() bool {
			_, err := l.show(o.Id)
			return apitest.Reason(err) == hizov1.ReasonNotFound
		})
	}
	l.Await("a failed try", func() bool {
		s, err := l.show(stuck.Id)
		return err == nil && s.GetFailures() > 0
	})
	if s, _ := l.show(stuck.Id); strings.Contains(s.GetLastError(), stuck.password) {
		t.Errorf("the words of a server are in the state: %s", s.GetLastError())
	}
	for _, g := range l.gates {
		g.set(g.before, "drop", nil)
	}
	l.awaitUsers()
}
