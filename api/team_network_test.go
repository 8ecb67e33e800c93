package api_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/upstreams"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/command"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/httpkey"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// netTeams is a cluster with the delegated vaults a and b, whose SecurityEngineers are lena and bert.
type netTeams struct {
	*apitest.Cluster
	t          *testing.T
	ctx        context.Context
	lena, bert *apitest.Session
	users      *netUsers
}

// netUsers stands in for a PostgreSQL server at db.example:5432.
type netUsers struct {
	target.Users
	exist sync.Map
}

func (u *netUsers) Create(_ context.Context, user target.User) error {
	u.exist.Store(user.Name, true)
	return nil
}

func (u *netUsers) Renew(context.Context, target.User) error { return nil }

func (u *netUsers) Drop(ctx context.Context, user target.User) error {
	err := outbound.AllowlistOf(ctx).Check(ctx, "db.example:5432")
	if err == nil {
		u.exist.Delete(user.Name)
	}
	return err
}

func startNetTeams(t *testing.T) *netTeams {
	t.Parallel()
	n := &netTeams{t: t, ctx: t.Context(), users: &netUsers{Users: postgres.NewUsers()}}
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{
		"generated": generated.New(), "postgresql": postgres.New(), "redis": redis.New(),
		"http-key": httpkey.New(targettest.Loopback), "command": must(command.New(nil)),
	}})
	n.Cluster = apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{
				Users:       map[string]target.Users{"postgresql": n.users, "redis": redis.NewUsers()},
				MinInterval: 10 * time.Millisecond,
			})
		},
	})
	n.lena, n.bert = n.Team("a", "lena"), n.Team("b", "bert", "db.example:5432")
	n.putLogin("a", "admin", "admin", "first")
	n.putLogin("b", "admin", "admin", "first")
	return n
}

func (n *netTeams) putLogin(vault, path, username, password string) {
	must(n.Engineer.Secrets().Put(n.ctx, &hizov1.PutRequest{Vault: vault, Path: path, Fields: map[string][]byte{
		"username": []byte(username), "password": []byte(password),
	}}))
}

// fails checks the reason of an error, and parts of its message.
func (n *netTeams) fails(err error, reason string, parts ...string) {
	n.t.Helper()
	if apitest.Reason(err) != reason ||
		slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(fmt.Sprint(err), part) }) {
		n.t.Errorf("got %v (%s), want %s with %q", err, apitest.Reason(err), reason, parts)
	}
}

// netOptions parses "NAME=VALUE NAME=VALUE".
func netOptions(text string) map[string]string {
	options := map[string]string{}
	for _, option := range strings.Fields(text) {
		key, value, _ := strings.Cut(option, "=")
		options[key] = value
	}
	return options
}

func (n *netTeams) setRotation(who *apitest.Session, secret, kind, options string) error {
	vault, path, _ := strings.Cut(secret, "/")
	req := &hizov1.SetRotationRequest{
		Vault: vault, Path: path, Target: kind, EverySeconds: 3600, Options: netOptions(options),
	}
	err := errorOf(who.Rotations().Set(n.ctx, req))
	if err != nil { // a dry run of the same settings must not get further
		n.fails(errorOf(who.Rotations().DryRunSettings(n.ctx, req)), apitest.Reason(err))
	}
	return err
}

func (n *netTeams) putRole(who *apitest.Session, role, kind, admin, options string) error {
	vault, role, _ := strings.Cut(role, "/")
	return errorOf(who.Leases().PutRole(n.ctx, &hizov1.PutLeaseRoleRequest{
		Vault: vault, Name: role, Kind: kind, Admin: admin, Config: netOptions(options),
	}))
}

func (n *netTeams) allow(vault string, entries ...string) error {
	return errorOf(n.Engineer.Vaults().Delegate(n.ctx, &hizov1.DelegateRequest{Name: vault, Allow: entries}))
}

func (n *netTeams) disallow(vault string, entries ...string) error {
	return errorOf(n.Engineer.Vaults().Delegate(n.ctx, &hizov1.DelegateRequest{Name: vault, Disallow: entries}))
}

// emptyAllowlist empties a vault's allowlist with a direct Raft command, because the API would
// reject a change that breaks existing settings. In production, the same state can arise if
// `delegate` races with a new setting, or if a host name starts resolving to another address.
func (n *netTeams) emptyAllowlist(vault string) {
	d := fsm.Delegation{Vault: vault, Quota: 10}
	cl, _ := n.Leader().Store().Cluster()
	d.MAC = must(must(n.Leader().Keyring()).MAC(cl.MACGeneration, d.MACDomain(), d.MACBody()))
	n.Must(fsm.Command{Principal: "user/alice", Body: &d, Audits: []fsm.Audit{{Action: "test", Decision: fsm.Allowed}}})
}

// job creates the workload and the pipeline VAULT/job, with a variable for each reference.
func (n *netTeams) job(vault string, references ...string) *apitest.Session {
	job := n.Workload(vault+"/job", "")
	must(n.Engineer.Pipelines().CreatePipeline(n.ctx, &hizov1.CreatePipelineRequest{
		Vault: vault, Name: "job", Identities: []string{vault + "/job"},
	}))
	for i, reference := range references {
		must(n.Engineer.Pipelines().SetVariables(n.ctx, &hizov1.SetVariablesRequest{
			Vault: vault, Name: "job", Set: []*hizov1.PipelineVariable{{Name: fmt.Sprint("V", i), Reference: reference}},
		}))
	}
	return job
}

func (n *netTeams) issue(who *apitest.Session, role, upstream string) (*hizov1.Lease, error) {
	vault, role, _ := strings.Cut(role, "/")
	out, err := who.Leases().Issue(n.ctx, &hizov1.IssueLeaseRequest{
		Vault: vault, Role: role, Upstream: upstream, ExecutionKey: must(hybrid.NewKey()).Public(),
	})
	return out.GetLease(), err
}

// wantLeases lists leases with a page size of one, and checks that the result equals `leases`.
func (n *netTeams) wantLeases(who *apitest.Session, req *hizov1.ListLeasesRequest, leases ...*hizov1.Lease) {
	n.t.Helper()
	var got, want []string
	for req.Limit = 1; ; {
		page := must(who.Leases().List(n.ctx, req))
		for _, l := range page.Leases {
			got = append(got, l.Id)
		}
		if req.After = page.Next; page.Next == "" {
			break
		}
	}
	for _, l := range leases {
		want = append(want, l.Id)
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		n.t.Errorf("%s lists %v for {%v}, want %v", who.Principal, got, req, want)
	}
}

func (n *netTeams) awaitDropped(l *hizov1.Lease) {
	n.t.Helper()
	n.Await("the lease of "+l.Role+" to be gone", func() bool {
		_, exists := n.users.exist.Load(l.Username)
		_, stored := n.Leader().Store().Lease(must(fsm.ParseLease(l.Id)))
		return !exists && !stored
	})
}

func (n *netTeams) unshare(resource string) {
	must(n.bert.Vaults().RemoveShare(n.ctx, &hizov1.ShareRequest{Resource: resource, With: "a"}))
}

func TestPath10_AdminSecretIsInTheSameVault(t *testing.T) {
	n := startNetTeams(t)
	must(0, n.allow("a", "127.0.0.1:1"))
	n.Share("hizo://b", "a")
	for _, who := range []*apitest.Session{n.Engineer, n.lena} {
		for _, admin := range []string{"b/admin", "b/absent", "absent/admin"} {
			n.fails(n.setRotation(who, "a/db", "redis", "host=127.0.0.1:1 admin="+admin),
				hizov1.ReasonInvalid, "store it in a")
			n.fails(n.putRole(who, "a/db", "redis", admin, "host=127.0.0.1:1 rules=+get"),
				hizov1.ReasonInvalid, "store it in a")
		}
	}
	result, _ := n.Leader().Propose(n.ctx, fsm.Command{
		Principal: "user/alice", Audits: []fsm.Audit{{Action: "test", Decision: fsm.Allowed}},
		Body: &fsm.RotationSet{Rotation: fsm.Rotation{
			Vault: "a", Path: "db", Target: "redis", Every: 1000, Options: fsm.NewTargetOptions(netOptions("admin=b/admin")),
		}},
	})
	if result.Code != fsm.CodeInvalid {
		t.Errorf("the state machine returns %v", result.Code)
	}

	// When the leader checks whether a rotated account is an admin account, it considers only the
	// admin secrets of the same vault.
	must(0, n.allow("b", "127.0.0.1:1"))
	must(0, n.setRotation(n.bert, "b/db", "redis", "host=127.0.0.1:1 admin=b/admin"))
	must(0, n.putRole(n.bert, "b/db", "redis", "b/admin", "host=127.0.0.1:1 rules=+get"))
	n.putLogin("a", "db", "admin", "first")
	must(0, n.setRotation(n.lena, "a/db", "redis", "host=127.0.0.1:1 admin=a/admin"))
	report := must(n.lena.Rotations().DryRun(n.ctx, &hizov1.RotationRequest{Vault: "a", Path: "db"}))
	if strings.Contains(report.String(), "b/") {
		t.Errorf("the dry run names the other vault: %v", report)
	}
}

func TestPath11_TargetsReachOnlyTheAllowlist(t *testing.T) {
	n := startNetTeams(t)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	var accepted atomic.Int32
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			accepted.Add(1)
			conn.Close()
		}
	}()
	server := listener.Addr().String()
	hint := "`hizo vault delegate a --allow " + server + "`"
	n.putLogin("a", "db", "app", "old")
	settings := []func() error{
		func() error { return n.setRotation(n.lena, "a/db", "postgresql", "host="+server) },
		func() error {
			return n.setRotation(n.lena, "a/key", "http-key", "description=jupyterhub url=https://"+server)
		},
		func() error { return n.putRole(n.lena, "a/cache", "redis", "a/admin", "rules=+get host="+server) },
	}
	for _, set := range settings {
		n.fails(set(), hizov1.ReasonPermissionDenied, hint)
	}
	n.fails(n.setRotation(n.lena, "a/x", "command", "command=x"), hizov1.ReasonPermissionDenied, "--allow command:x`")
	n.fails(n.setRotation(n.Engineer, "a/x", "http-key", "description=openai"), hizov1.ReasonPermissionDenied,
		"--allow api.openai.com:443`")
	n.fails(errorOf(n.lena.Vaults().Delegate(n.ctx, &hizov1.DelegateRequest{Name: "a", Allow: []string{server}})),
		hizov1.ReasonPermissionDenied)
	if accepted.Load() != 0 {
		t.Fatal("the server was contacted")
	}

	n.fails(n.allow("a", "db.example"), hizov1.ReasonInvalid, "HOST:PORT")
	must(0, n.allow("a", "127.0.0.1/8"))
	for _, set := range settings {
		must(0, set())
	}
	rotation := &hizov1.RotationRequest{Vault: "a", Path: "db"}
	before := accepted.Load()
	if must(n.lena.Rotations().DryRun(n.ctx, rotation)); before == 0 || accepted.Load() == before {
		t.Fatal("the allowed server was not contacted")
	}
	n.fails(n.disallow("a", "127.0.0.0/8"), hizov1.ReasonConflict, hint, "a/db", "a/key", "a/cache")

	job := n.job("a", "hizo-lease://a/cache#password")
	n.emptyAllowlist("a")
	before = accepted.Load()
	if report := must(n.lena.Rotations().DryRun(n.ctx, rotation)); !strings.Contains(report.String(), hint) {
		t.Errorf("dry run: %v", report)
	}
	must(n.lena.Rotations().Run(n.ctx, &hizov1.RunRotationRequest{Vault: "a", Path: "db"}))
	n.Await("the rotation to fail", func() bool {
		r, _ := n.Leader().Store().Rotation("a", "db")
		return strings.Contains(r.Failure, hint)
	})
	n.fails(errorOf(n.issue(job, "a/cache", "")), hizov1.ReasonTarget, hint)
	n.Await("the drop to fail", func() bool {
		leases, _ := n.Leader().Store().Leases("", "", "", 1)
		return len(leases) == 1 && strings.Contains(leases[0].LastError, hint)
	})
	if accepted.Load() != before {
		t.Error("the server was contacted after it was removed from the allowlist")
	}

	// A vault is not restricted until it is delegated.
	n.Vault("c")
	must(0, n.setRotation(n.Engineer, "c/db", "postgresql", "host="+server))
	n.fails(n.allow("c"), hizov1.ReasonConflict, "c/db", "--allow "+server)
	must(0, n.allow("c", server))
}

func TestADelegatedVaultNamesAtMost32Servers(t *testing.T) {
	n := startNetTeams(t)
	must(0, n.allow("a", "127.0.0.1"))
	hosts := "tls=disable host=127.0.0.1:1" + strings.Repeat(",127.0.0.1:1", 31)
	must(0, n.setRotation(n.lena, "a/db", "postgresql", hosts))
	n.fails(n.setRotation(n.lena, "a/db", "postgresql", hosts+" verify_at=127.0.0.1:1"),
		hizov1.ReasonPermissionDenied, "at most 32 servers")
	n.fails(n.putRole(n.lena, "a/cache", "redis", "a/admin", hosts+",127.0.0.1:1"),
		hizov1.ReasonPermissionDenied, "at most 32 servers")
}

func TestPath11_AddressThatAServerNames(t *testing.T) {
	n := startNetTeams(t)
	primary, replica := servertest.StartRedis(t), servertest.StartRedis(t)
	replica.Follow(t, primary)
	addressOf := func(s *servertest.Redis) string { return s.Config()["host"] + ":" + s.Config()["port"] }
	must(0, n.allow("a", addressOf(primary)))
	n.putLogin("a", "admin", primary.User, primary.Password)
	must(n.lena.Leases().PutRole(n.ctx, &hizov1.PutLeaseRoleRequest{
		Vault: "a", Name: "cache", Kind: "redis", Admin: "a/admin",
		Config: targettest.With(primary.Config(), "rules", "+get"),
	}))
	job := n.job("a", "hizo-lease://a/cache#password")
	n.fails(errorOf(n.issue(job, "a/cache", "")), hizov1.ReasonTarget, "--allow "+addressOf(replica))
	must(0, n.allow("a", addressOf(replica)))
	must(n.issue(job, "a/cache", ""))
}

func TestPath12_AudiencesNeedTheAllowlist(t *testing.T) {
	n := startNetTeams(t)
	job := n.job("a")
	setAudience := func(remove bool) error {
		return errorOf(n.lena.IDTokens().SetIDAudience(n.ctx, &hizov1.SetIDAudienceRequest{
			Vault: "a", Pipeline: "job", Audience: "cloud", Remove: remove,
		}))
	}
	setUp := func(publisher string) (*hizov1.IDProvider, error) {
		return n.Engineer.IDTokens().PutIDProvider(n.ctx,
			&hizov1.PutIDProviderRequest{Url: "https://id.example", Publisher: publisher})
	}
	n.fails(errorOf(setUp("a/job")), hizov1.ReasonInvalid, "delegated")
	n.Workload("ops/publisher", "")
	key := must(setUp("ops/publisher")).Keys[0].Id
	n.fails(n.allow("ops"), hizov1.ReasonConflict, "workload/ops/publisher")
	must(n.Engineer.IDTokens().PublishIDKeys(n.ctx, &hizov1.PublishIDKeysRequest{Written: []string{key}}))
	for who, publisher := range map[*apitest.Session]string{n.lena: "", n.Engineer: "workload/ops/publisher"} {
		p := must(who.IDTokens().GetIDProvider(n.ctx, &hizov1.GetIDProviderRequest{}))
		if p.Url != "https://id.example" || p.Publisher != publisher {
			t.Errorf("%s sees %s, published by %q", who.Principal, p.Url, p.Publisher)
		}
	}

	const hint = "`hizo vault delegate a --allow audience:cloud`"
	must(0, n.allow("b", "audience:cloud"))
	n.fails(setAudience(false), hizov1.ReasonPermissionDenied, hint)
	must(0, n.allow("a", "audience:cloud"))
	must(0, setAudience(false))
	_, _, err := inject.FetchIDToken(n.ctx, job.IDTokens(), "cloud", "test")
	must(0, err)
	n.fails(n.disallow("a", "audience:cloud"), hizov1.ReasonConflict, hint, "a/job")
	n.emptyAllowlist("a")
	_, _, err = inject.FetchIDToken(n.ctx, job.IDTokens(), "cloud", "test")
	n.fails(err, hizov1.ReasonPermissionDenied, hint)
	must(0, setAudience(true))
}

func TestPath13_ForeignLeaseLooksAbsent(t *testing.T) {
	n := startNetTeams(t)
	must(0, n.putRole(n.bert, "b/db", "postgresql", "b/admin", "host=db.example"))
	job, outsider := n.job("b", "hizo-lease://b/db#password"), n.job("a")
	l, absent := must(n.issue(job, "b/db", "")), strings.Repeat("ab", 16)
	calls := func(who *apitest.Session, id string) (responses []string) {
		leases := who.Leases()
		for _, err := range []error{
			errorOf(leases.Get(n.ctx, &hizov1.GetLeaseRequest{Id: id})),
			errorOf(leases.Renew(n.ctx, &hizov1.RenewLeaseRequest{Id: id})),
			errorOf(leases.Renew(n.ctx, &hizov1.RenewLeaseRequest{Id: id, Upstream: "not valid"})),
			errorOf(leases.Revoke(n.ctx, &hizov1.RevokeLeasesRequest{Id: id})),
		} {
			n.fails(err, hizov1.ReasonNotFound)
			responses = append(responses, strings.ReplaceAll(fmt.Sprint(err), id, "ID"))
		}
		return responses
	}
	for _, who := range []*apitest.Session{n.lena, outsider, n.User("nina")} {
		if got, want := calls(who, l.Id), calls(who, absent); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", who.Principal, got, want)
		}
	}
	n.wantLeases(n.lena, &hizov1.ListLeasesRequest{})
	n.wantLeases(n.bert, &hizov1.ListLeasesRequest{}, l)
	auditor := n.User("audrey", "Auditor")
	n.wantLeases(auditor, &hizov1.ListLeasesRequest{}, l)
	must(auditor.Leases().Get(n.ctx, &hizov1.GetLeaseRequest{Id: l.Id}))
	n.fails(errorOf(auditor.Leases().Revoke(n.ctx, &hizov1.RevokeLeasesRequest{Id: l.Id})), hizov1.ReasonPermissionDenied)
	must(job.Leases().Renew(n.ctx, &hizov1.RenewLeaseRequest{Id: l.Id}))

	for _, req := range []*hizov1.RevokeLeasesRequest{{Claim: "job=1"}, {Identity: "user/nina"}} {
		n.fails(errorOf(n.bert.Leases().Revoke(n.ctx, req)), hizov1.ReasonPermissionDenied)
	}
	must(n.bert.Leases().Get(n.ctx, &hizov1.GetLeaseRequest{Id: l.Id}))
	must(n.bert.Leases().Revoke(n.ctx, &hizov1.RevokeLeasesRequest{Id: l.Id}))
	n.awaitDropped(l)
	for _, req := range []*hizov1.RevokeLeasesRequest{{Role: "b/db"}, {Pipeline: "b/job"}, {Identity: job.Principal}} {
		l := must(n.issue(job, "b/db", ""))
		list := &hizov1.ListLeasesRequest{Role: req.Role, Pipeline: req.Pipeline, Identity: req.Identity}
		n.fails(errorOf(n.lena.Leases().List(n.ctx, list)), hizov1.ReasonPermissionDenied)
		n.fails(errorOf(n.lena.Leases().Revoke(n.ctx, req)), hizov1.ReasonPermissionDenied)
		n.wantLeases(n.bert, list, l)
		must(n.bert.Leases().Revoke(n.ctx, req))
		n.awaitDropped(l)
	}
}

func TestPath16_RemovingAShareRevokesItsLeases(t *testing.T) {
	n := startNetTeams(t)
	for _, role := range []string{"b/one", "b/two", "b/three"} {
		must(0, n.putRole(n.bert, role, "postgresql", "b/admin", "host=db.example"))
	}
	must(n.bert.Upstreams().PutUpstream(n.ctx, &hizov1.PutUpstreamRequest{
		Vault: "b", Name: "db", Kind: "postgresql", LeaseRole: "b/one", Options: netOptions("host=db.example database=x"),
	}))
	for _, resource := range []string{"hizo-lease://b/one", "hizo-lease://b/two", "hizo-connect://b/db", "hizo://b"} {
		n.Share(resource, "a")
	}
	job := n.job("a", "hizo-lease://b/one#password", "hizo-lease://b/two#password", "hizo-lease://b/three#password",
		"hizo-connect://b/db")
	own := must(n.issue(n.job("b", "hizo-lease://b/one#password"), "b/one", ""))
	one, two, three := must(n.issue(job, "b/one", "")), must(n.issue(job, "b/two", "")), must(n.issue(job, "b/three", ""))
	brokered := must(n.issue(job, "b/one", "db"))
	renew := func(l *hizov1.Lease, upstream string) error {
		return errorOf(job.Leases().Renew(n.ctx, &hizov1.RenewLeaseRequest{Id: l.Id, Upstream: upstream}))
	}
	n.wantLeases(n.lena, &hizov1.ListLeasesRequest{}, one, two, three, brokered)
	n.wantLeases(n.bert, &hizov1.ListLeasesRequest{}, one, two, three, brokered, own)
	for who, want := range map[*apitest.Session]string{n.lena: "a/job", job: "a/job", n.bert: ""} {
		if got := must(who.Leases().Get(n.ctx, &hizov1.GetLeaseRequest{Id: one.Id})); got.Pipeline != want {
			t.Errorf("%s sees the pipeline %q, want %q", who.Principal, got.Pipeline, want)
		}
	}
	for _, req := range []*hizov1.FailedLeasesRequest{{All: true}, {Ids: []string{own.Id}}} {
		if _, err := n.lena.Leases().RetryFailed(n.ctx, req); err == nil || strings.Contains(err.Error(), own.Id) {
			t.Errorf("the denial must name no lease: %v", err)
		}
	}
	n.Grant("SecurityEngineer", "bert", "a")
	n.wantLeases(n.bert, &hizov1.ListLeasesRequest{}, one, two, three, brokered, own)
	n.fails(errorOf(n.lena.Leases().Revoke(n.ctx, &hizov1.RevokeLeasesRequest{Role: "b/one"})),
		hizov1.ReasonPermissionDenied)
	extra := must(n.issue(job, "b/one", ""))
	must(n.lena.Leases().Revoke(n.ctx, &hizov1.RevokeLeasesRequest{Id: extra.Id}))
	n.awaitDropped(extra)

	n.unshare("hizo://b")
	n.fails(errorOf(n.issue(job, "b/three", "")), hizov1.ReasonPermissionDenied)
	n.awaitDropped(three)
	must(0, errors.Join(renew(one, ""), renew(two, ""), renew(brokered, "db")))

	n.unshare("hizo-lease://b/one")
	n.Share("hizo-lease://b/one", "a") // does not bring the lease back
	if renew(one, "") == nil {
		t.Error("a lease was renewed after its share was removed")
	}
	n.awaitDropped(one)
	n.unshare("hizo-lease://b/one")
	must(0, errors.Join(renew(two, ""), renew(brokered, "db")))

	n.unshare("hizo-connect://b/db")
	n.awaitDropped(brokered)
	n.wantLeases(n.bert, &hizov1.ListLeasesRequest{}, two, own)
}

func TestPath16_RemovingAShareEndsItsBrokers(t *testing.T) {
	n := startNetTeams(t)
	n.putLogin("b", "db", "app", "first")
	must(n.bert.Upstreams().PutUpstream(n.ctx, &hizov1.PutUpstreamRequest{
		Vault: "b", Name: "db", Kind: "postgresql", Secret: "b/db", Options: netOptions("host=db.example database=x"),
	}))
	must(n.bert.Rotations().Set(n.ctx, &hizov1.SetRotationRequest{
		Vault: "b", Path: "db", Target: "generated", Options: netOptions("field=password"), EverySeconds: 3600,
		RevokeIssued: true,
	}))
	n.Share("hizo-connect://b/db", "a")
	job := n.job("a", "hizo-connect://b/db")
	register := func(path string) error {
		return errorOf(job.Watches().RegisterConsumer(n.ctx, &hizov1.RegisterConsumerRequest{
			Id: "broker", Uses: []*hizov1.ConsumerUse{{Vault: "b", Path: path, Version: 1}},
		}))
	}
	must(0, register("db"))
	n.fails(register("admin"), hizov1.ReasonPermissionDenied)

	// The team that shares the upstream cannot revoke the tokens of the other team's workload.
	must(n.bert.Rotations().Run(n.ctx, &hizov1.RunRotationRequest{Vault: "b", Path: "db"}))
	n.Await("the rotation", func() bool { return len(n.Leader().Store().RotationHistory("b", "db")) == 1 })
	broker := upstreams.New(job.Client, name.Upstream{Vault: "b", Name: "db"}, "run")
	have, told := must(broker.Fetch(n.ctx)).State(), make(chan error, 1)
	lagging := func() int {
		return len(must(n.bert.Rotations().Get(n.ctx, &hizov1.GetRotationRequest{Vault: "b", Path: "db"})).Lagging)
	}
	go func() {
		var err error
		for err == nil {
			_, err = broker.Await(n.ctx, have)
		}
		told <- err
	}()
	if lagging() != 1 {
		t.Error("the rotation does not show the broker")
	}
	n.unshare("hizo-connect://b/db")
	if err := errorOf(broker.Fetch(n.ctx)); !client.IsDenial(err) || !client.IsDenial(<-told) {
		t.Errorf("the broker goes on: %v", err)
	}
	n.Await("the rotation to forget the broker", func() bool { return lagging() == 0 })
}

func TestAuditorsContactNoServer(t *testing.T) {
	n := startNetTeams(t)
	must(0, n.putRole(n.bert, "b/db", "postgresql", "b/admin", "host=db.example"))
	must(0, n.setRotation(n.bert, "b/db", "postgresql", "host=db.example"))
	must(n.bert.Upstreams().PutUpstream(n.ctx, &hizov1.PutUpstreamRequest{
		Vault: "b", Name: "db", Kind: "postgresql", LeaseRole: "b/db", Options: netOptions("host=db.example database=x"),
	}))
	l := must(n.issue(n.job("b", "hizo-lease://b/db#password"), "b/db", ""))
	auditor, rotation := n.User("audrey", "Auditor"), &hizov1.RotationRequest{Vault: "b", Path: "db"}
	run := &hizov1.RunRotationRequest{Vault: "b", Path: "db"}
	must(auditor.Rotations().History(n.ctx, rotation))
	must(auditor.Leases().GetRole(n.ctx, &hizov1.LeaseRoleRequest{Vault: "b", Name: "db"}))
	must(auditor.Upstreams().GetUpstream(n.ctx, &hizov1.UpstreamRequest{Vault: "b", Name: "db"}))
	for _, err := range []error{
		errorOf(auditor.Rotations().DryRun(n.ctx, rotation)), errorOf(auditor.Rotations().Run(n.ctx, run)),
		errorOf(auditor.Rotations().Reset(n.ctx, run)), errorOf(auditor.Rotations().Resume(n.ctx, rotation)),
		n.putRole(auditor, "b/db", "postgresql", "b/admin", "host=db.example"), errorOf(n.issue(auditor, "b/db", "")),
		errorOf(auditor.Leases().Renew(n.ctx, &hizov1.RenewLeaseRequest{Id: l.Id})),
		errorOf(auditor.Leases().RetryFailed(n.ctx, &hizov1.FailedLeasesRequest{All: true})),
		errorOf(upstreams.NewCheck(auditor.Client, name.Upstream{Vault: "b", Name: "db"}).Fetch(n.ctx)),
	} {
		n.fails(err, hizov1.ReasonPermissionDenied)
	}
}
