package api_test

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// groupFixture is a cluster that lets members of the SSO group "staff" log in, and creates their
// users automatically. Its pipeline ml/train has the variable A.
type groupFixture struct {
	*ssoFixture
	clock   *clustertest.Clock
	asTrain context.Context
}

func newGroupFixture(t *testing.T, nodes int) *groupFixture {
	w := &groupFixture{
		ssoFixture: &ssoFixture{t: t, idp: issuertest.NewProvider(t)}, clock: new(clustertest.Clock),
		asTrain: metadata.AppendToOutgoingContext(t.Context(), hizov1.MetaPipeline, "ml/train"),
	}
	w.idp.Now = w.clock.Now
	w.Cluster = apitest.Start(t, apitest.Options{
		StableLeader: true,
		Options:      clustertest.Options{Nodes: nodes, Clock: w.clock},
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{
				Users: map[string]target.Users{"postgresql": postgres.NewUsers()}, MinInterval: 10 * time.Millisecond,
			})
		},
	})
	w.configure(func(*hizov1.SSOProvider) {})
	w.Vault("ml")
	w.Put("ml", "db", "password", "s3cret")
	must(w.Engineer.Pipelines().CreatePipeline(t.Context(), &hizov1.CreatePipelineRequest{Vault: "ml", Name: "train"}))
	w.setVariable("A", "hizo://ml/db#password")
	return w
}

func (w *groupFixture) tryConfigure(change func(*hizov1.SSOProvider)) error {
	req := w.settings()
	p := req.GetProvider()
	p.DeviceCode, p.DeviceCodeForEngineers, p.GroupsClaim, p.Admit = true, false, "groups", []string{"staff"}
	change(p)
	return errorOf(w.Engineer.SSO().PutProvider(w.t.Context(), req))
}

func (w *groupFixture) configure(change func(*hizov1.SSOProvider)) { must(0, w.tryConfigure(change)) }

func (w *groupFixture) setVariable(variable, reference string) {
	must(w.Engineer.Pipelines().SetVariables(w.t.Context(), &hizov1.SetVariablesRequest{
		Vault: "ml", Name: "train", Set: []*hizov1.PipelineVariable{{Name: variable, Reference: reference}},
	}))
}

func (w *groupFixture) allow(grantee string, on bool) {
	must(w.Engineer.Pipelines().SetUsers(w.t.Context(), &hizov1.SetUsersRequest{
		Vault: "ml", Name: "train", Users: []string{grantee}, Remove: !on,
	}))
}

// logIn logs in by device code, with an ID token that has the given claims.
func (w *groupFixture) logIn(link string, claims map[string]any) (*apitest.Session, error) {
	d := must(w.begin(link))
	w.clock.Advance(5 * time.Second)
	w.idp.ReplyToken(claims)
	response, err := w.Client().SSO().LoginDevice(w.t.Context(), &hizov1.LoginDeviceRequest{Ticket: d.GetTicket()})
	if err != nil {
		return nil, err
	}
	return w.As(response.GetLogin()), nil
}

// member logs in a member of "staff" and the given groups.
func (w *groupFixture) member(subject string, groups ...string) *apitest.Session {
	return must(w.logIn("", map[string]any{
		"sub": subject, "preferred_username": subject, "groups": append([]string{"staff"}, groups...),
	}))
}

func (w *groupFixture) run(as *apitest.Session) error {
	return errorOf(inject.Fetch(w.asTrain, as.Secrets(), inject.Request{Pipeline: true}))
}

func (w *groupFixture) put(as *apitest.Session, vault string) error {
	return errorOf(as.Secrets().Put(w.t.Context(), &hizov1.PutRequest{
		Vault: vault, Path: "new", Fields: map[string][]byte{"a": {'a'}},
	}))
}

func (w *groupFixture) whoAmI(as *apitest.Session) *hizov1.WhoAmIResponse {
	return must(as.Auth().WhoAmI(w.t.Context(), &hizov1.WhoAmIRequest{}))
}

func (w *groupFixture) lastRecord(principal, action string) *hizov1.AuditRecord {
	return must(w.Engineer.Audit().Search(w.t.Context(),
		&hizov1.SearchRequest{Principal: principal, Action: action})).GetRecords()[0]
}

func TestGroupsInIDTokens(t *testing.T) {
	t.Parallel()
	type claims = map[string]any
	w := newGroupFixture(t, 1)
	w.User("bob")
	must(w.logIn(w.link(w.Engineer, "bob", true), claims{"sub": "b"}))
	var many []string
	for i := range 257 {
		many = append(many, fmt.Sprintf("%0100d", i))
	}
	for _, tt := range []struct {
		claim    string
		claims   claims
		want     []string
		rejected string
	}{
		{"groups", claims{"groups": []string{"b", "/ml/vision", "b", "A b"}}, []string{"/ml/vision", "A b", "b"}, ""},
		{"groups", claims{"groups": "a, b"}, []string{"a, b"}, ""},
		{"groups", claims{"Groups": "a", "roles": "a"}, nil, ""},
		{"groups", claims{"groups": []string{"", " a", "a\n", strings.Repeat("a", 257), "b"}}, []string{"b"}, ""},
		{"groups", claims{"groups": many[:256]}, many[:256], ""},
		{"groups", claims{"groups": many}, nil, "at most 256"},
		{"groups", claims{"_claim_names": claims{"groups": "src1"}}, nil, "--groups-claim roles"},
		{"groups", claims{"hasgroups": true}, nil, "--groups-claim roles"},
		{"groups", claims{"groups": []any{"a", 1}}, nil, "list of strings"},
		{"groups", claims{"groups": claims{"a": true}}, nil, "list of strings"},
		{"roles", claims{"_claim_names": claims{"groups": "src1"}, "hasgroups": true, "roles": "a"}, []string{"a"}, ""},
		{"realm_access.roles", claims{"realm_access": claims{"roles": []string{"a"}}}, []string{"a"}, ""},
		{"https://example.com/groups", claims{"https://example.com/groups": []string{"a"}}, []string{"a"}, ""},
		{"", claims{"groups": many, "": "a"}, nil, ""},
	} {
		w.configure(func(p *hizov1.SSOProvider) { p.GroupsClaim, p.Admit = tt.claim, nil })
		tt.claims["sub"] = "b"
		if bob, err := w.logIn("", tt.claims); tt.rejected != "" {
			w.rejected(tt.rejected, err)
		} else if got := w.whoAmI(must(bob, err)).GetGroups(); !slices.Equal(got, tt.want) {
			t.Errorf("%s in %.80v: got %.80q", tt.claim, tt.claims, got)
		}
	}

	w.configure(func(p *hizov1.SSOProvider) { p.Scopes = []string{"openid", "groups"} })
	w.idp.Posts()
	must(w.begin(""))
	if got := w.idp.Posts()[0].PostForm.Get("scope"); got != "openid groups profile" {
		t.Errorf("requested the scope %q", got)
	}
	w.rejected("--groups-claim", w.tryConfigure(func(p *hizov1.SSOProvider) { p.GroupsClaim = "" }))
	w.rejected("printable", w.tryConfigure(func(p *hizov1.SSOProvider) { p.Admit = []string{"a\n"} }))
	w.rejected("without spaces", w.tryConfigure(func(p *hizov1.SSOProvider) { p.Scopes = []string{"a b"} }))
}

func TestGroupsAdmitUsers(t *testing.T) {
	t.Parallel()
	w, ctx := newGroupFixture(t, 1), t.Context()
	login := func(subject string, groups ...string) error {
		return errorOf(w.logIn("", map[string]any{"sub": subject, "preferred_username": "new", "groups": groups}))
	}
	w.rejected("in no admitted group", login("x", "Staff", "/staff", "staff/a"))
	w.rejected("--groups-claim", login("x"))

	// The username at the provider never maps a login to an existing user, not even to a user that
	// was created automatically.
	first := w.member("alice")
	seen := []string{w.Engineer.Principal, first.Principal}
	for i, username := range []string{
		"alice", "Alice@example.com", first.Principal[5:], "", "Ü", strings.Repeat("a.", 99),
	} {
		s := must(w.logIn("", map[string]any{"sub": fmt.Sprint(i), "email": username, "groups": "staff"}))
		if me := w.whoAmI(s); slices.Contains(seen, s.Principal) || len(me.GetRoles())+len(me.GetVaultRoles()) > 0 {
			t.Errorf("%q has logged in as %v", username, me)
		}
		seen = append(seen, s.Principal)
	}
	renamed := must(w.logIn("", map[string]any{"sub": "alice", "preferred_username": "other", "groups": "staff"}))
	if !regexp.MustCompile(`^user/alice-[0-9a-f]{8}$`).MatchString(first.Principal) ||
		renamed.Principal != first.Principal {
		t.Errorf("logged in as %s, then as %s", first.Principal, renamed.Principal)
	}
	if got := w.lastRecord(first.Principal, "user.create").GetDetail(); got != "via group/staff" {
		t.Errorf("the record of the new user says %q", got)
	}

	w.rejected("in no admitted group", login("alice", "other"))
	must(0, login("alice", "staff"))

	// A disabled user cannot log in, even after the account has been unbound.
	user := first.Principal[5:]
	must(w.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: user}))
	w.rejected(hizov1.ReasonUnauthenticated, errorOf(first.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})))
	w.rejected("bound to no enabled user", login("alice", "staff"))
	must(w.Engineer.SSO().Unbind(ctx, &hizov1.UnbindRequest{User: user}))
	w.rejected("bound to no enabled user", login("alice", "staff"))

	// Once a one-time link has bound the account to a user, the account can log in without being in
	// an admitted group.
	must(w.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: user, Enable: true}))
	must(w.logIn(w.link(w.Engineer, user, true), map[string]any{"sub": "alice"}))
	must(0, login("alice"))
}

func TestGroupsHoldRolesInAVault(t *testing.T) {
	t.Parallel()
	w, ctx := newGroupFixture(t, 1), t.Context()
	lena := w.Team("a", "lena")
	for _, req := range []*hizov1.RoleRequest{
		{Role: "SecurityEngineer", Vault: "a"}, {Role: "SecurityEngineer"}, {Role: "PipelineOwner"}, {Role: "Writer"},
		{Role: "Auditor"}, {Role: "Operator"}, {Role: "Auditor", Vault: "a"},
	} {
		req.Name = "group/staff"
		w.rejected(hizov1.ReasonInvalid, errorOf(w.Engineer.Identities().GrantRole(ctx, req)))
	}
	owner := &hizov1.RoleRequest{Role: "PipelineOwner", Name: "group/owners", Vault: "a"}
	writer := &hizov1.RoleRequest{Role: "Writer", Name: "group/writers", Vault: "a"}
	must(lena.Identities().GrantRole(ctx, owner))
	must(lena.Identities().GrantRole(ctx, writer))
	erin := w.member("erin", "owners", "writers", "SecurityEngineer")
	create := func(name string) error {
		return errorOf(erin.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "a", Name: name}))
	}
	must(0, w.put(erin, "a"))
	must(0, create("p"))
	for action, want := range map[string]string{"put": "group/writers", "pipeline.create": "group/owners"} {
		if detail := w.lastRecord(erin.Principal, action).GetDetail(); gate.GroupFromDetail(detail) != want {
			t.Errorf("the record of %s says %q", action, detail)
		}
	}
	w.rejected(hizov1.ReasonPermissionDenied, w.put(erin, "ml"))
	w.rejected(hizov1.ReasonPermissionDenied, w.put(w.member("erin", "owners"), "a"))
	w.rejected(hizov1.ReasonPermissionDenied,
		errorOf(erin.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "a", Path: "new", Reason: "test"})))

	// The member cannot obtain any credential that extends the group memberships beyond the
	// lifetime of the SSO login.
	user := erin.Principal[5:]
	renewed := must(erin.Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: 24 * 3600}))
	if left := time.Unix(renewed.GetExpiresUnix(), 0).Sub(w.clock.Now()); left > 8*time.Hour {
		t.Errorf("renewed for %v", left)
	}
	password := &hizov1.SetPasswordRequest{Name: user, Password: []byte(apitest.Password)}
	w.rejected(hizov1.ReasonPermissionDenied, errorOf(erin.Identities().SetPassword(ctx, password)))
	w.rejected(hizov1.ReasonPermissionDenied,
		errorOf(erin.Identities().IssueCertificate(ctx, &hizov1.IssueCertificateRequest{Principal: erin.Principal})))

	must(lena.Identities().RevokeRole(ctx, owner))
	w.rejected(hizov1.ReasonPermissionDenied, create("q"))

	must(w.Engineer.Identities().SetPassword(ctx, password))
	w.rejected(hizov1.ReasonPermissionDenied, w.put(w.Login(user), "a"))

	// The audit record names a group only if the access depended on that group.
	w.Grant("Writer", user, "a")
	must(0, w.put(w.member("erin", "writers"), "a"))
	if detail := w.lastRecord(erin.Principal, "put").GetDetail(); strings.Contains(detail, "group") {
		t.Errorf("the record says %q", detail)
	}
}

// A group's name must not change how its members' audit records are parsed.
func TestGroupRunsAreAudited(t *testing.T) {
	t.Parallel()
	w, ctx := newGroupFixture(t, 1), t.Context()
	for i, group := range []string{
		"/ml/vision", "x: no values", "x; y", "x: field other", "through the upstream u", "100%3A", "cn=é,via=n1",
		"x'$(id)",
	} {
		member := w.member(fmt.Sprint("m", i), group)
		w.rejected("not allowed to run", w.run(member))
		w.allow("group/"+group, true)
		must(0, w.run(member))
		who := must(w.Engineer.Audit().Who(ctx,
			&hizov1.WhoRequest{Resource: "ml/db", Field: "password"})).GetReleases()[0]
		what := must(w.Engineer.Audit().What(ctx, &hizov1.WhatRequest{Principal: member.Principal})).GetValues()[0]
		for _, r := range []*hizov1.Release{who, what.GetLast()} {
			if r.GetPrincipal() != member.Principal || r.GetAsPipeline() != "ml/train" || r.GetField() != "password" ||
				gate.GroupFromDetail(r.GetDetail()) != "group/"+group {
				t.Errorf("%q: audit record: %v", group, r)
			}
		}
		check := must(member.Pipelines().Check(ctx, &hizov1.CheckPipelineRequest{Vault: "ml", Name: "train"}))
		runs := must(w.Engineer.Pipelines().Check(ctx,
			&hizov1.CheckPipelineRequest{Vault: "ml", Name: "train", WithRuns: true})).GetRuns()
		if !check.GetReady() || len(runs) != 1 || runs[0].GetPrincipal() != member.Principal {
			t.Errorf("%q: the check says %v, with the runs %v", group, check, runs)
		}
		now := must(w.Engineer.Overview().GetOverview(ctx, &hizov1.GetOverviewRequest{})).String()
		if strings.Contains(now, "Every run is denied") {
			t.Errorf("%q: %s", group, now)
		}
		if i == 7 {
			grants := must(w.Engineer.Identities().ListGrants(ctx, &hizov1.ListGrantsRequest{Principal: "alice"}))
			if !slices.ContainsFunc(grants.GetGrants(), func(g *hizov1.Grant) bool {
				return g.GetCommand() == `hizo pipeline disallow ml/train 'group/x'\''$(id)'`
			}) {
				t.Errorf("no quoted command in %v", grants)
			}
		}
		w.allow("group/"+group, false)
		w.rejected("not allowed to run", w.run(member))
	}

	// A misspelled group must not look like a successful revocation.
	w.allow("group//ml/vision", true)
	w.rejected(hizov1.ReasonNotFound, errorOf(w.Engineer.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{
		Vault: "ml", Name: "train", Users: []string{"group/ml/vision"}, Remove: true,
	})))
}

// Each way of losing access ends the watches, consumers and leases that were obtained through a
// group.
func TestGroupsLoseAccessAtOnce_Slow(t *testing.T) {
	t.Parallel()
	pg, w, ctx := servertest.StartPostgres(t), newGroupFixture(t, 3), t.Context()
	pg.CreateLeaseAdmins(t, "admin", "maker")
	must(w.Engineer.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: "ml", Path: "pg", Fields: map[string][]byte{"username": []byte("maker"), "password": []byte("admin")},
	}))
	must(w.Engineer.Leases().PutRole(ctx, &hizov1.PutLeaseRoleRequest{
		Vault: "ml", Name: "pg", Kind: "postgresql", Config: pg.Config(), Admin: "ml/pg", TtlSeconds: 12 * 3600,
		MaxTtlSeconds: 24 * 3600,
	}))
	w.setVariable("USER_NAME", "hizo-lease://ml/pg#username")
	follower := w.Addrs()[0]
	if follower == w.Addr(w.Leader().ID) {
		follower = w.Addrs()[1]
	}
	watch := func(as *client.Client, req *hizov1.WatchRequest) (ended func()) {
		watching, cancel := context.WithTimeout(w.asTrain, time.Minute)
		t.Cleanup(cancel)
		stream := must(hizov1.NewWatchServiceClient(must(as.Node(follower))).Watch(watching, req))
		_, err := stream.Recv()
		must(0, err)
		return func() {
			for err == nil {
				_, err = stream.Recv()
			}
			if r := apitest.Reason(err); r != hizov1.ReasonPermissionDenied && r != hizov1.ReasonUnauthenticated {
				t.Errorf("the watch has ended with %v", err)
			}
		}
	}
	consume := func(as *apitest.Session, id string) (active func() bool) {
		must(hizov1.NewWatchServiceClient(as).RegisterConsumer(w.asTrain, &hizov1.RegisterConsumerRequest{
			Id: id, TtlSeconds: 24 * 3600, Uses: []*hizov1.ConsumerUse{{Vault: "ml", Path: "db", Version: 1}},
		}))
		return func() bool {
			return slices.ContainsFunc(w.Leader().Store().Consumers("ml", "db"), func(c fsm.Consumer) bool {
				return c.ID == id
			})
		}
	}
	issue := func(as *apitest.Session) (exists func() bool) {
		l := must(as.Leases().Issue(w.asTrain, &hizov1.IssueLeaseRequest{
			Vault: "ml", Role: "pg", ExecutionKey: must(hybrid.NewKey()).Public(),
		})).GetLease()
		if end := w.whoAmI(as).GetMaxExpiresUnix(); l.GetExpiresUnix() > end || l.GetMaxExpiresUnix() > end {
			t.Errorf("the lease %v outlasts its login", l)
		}
		return func() bool {
			return len(pg.Query(t, "SELECT rolname::text FROM pg_roles WHERE rolname = '"+l.GetUsername()+"'")) > 0
		}
	}

	// The same person also logs in with a different group. That second login must keep its access.
	w.allow("group/other", true)
	other := w.member("erin", "other")
	otherConsumes, otherLeases := consume(other, "a"), issue(other)

	long := "via=" + strings.Repeat(":", 252) // the follower forwards this name in an audit record
	for _, revoke := range []func(s *apitest.Session){
		func(*apitest.Session) { w.allow("group/"+long, false) },
		func(s *apitest.Session) {
			if !otherConsumes() || !otherLeases() {
				t.Error("a login with another group has lost its consumer or lease")
			}
			must(w.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: s.Principal[5:]}))
		},
	} {
		w.allow("group/"+long, true)
		erin := w.member("erin", long)
		pipeline := watch(erin.Client, &hizov1.WatchRequest{Pipeline: true})
		secret := watch(erin.Client,
			&hizov1.WatchRequest{Filters: []*hizov1.WatchRequest_Filter{{Vault: "ml", Path: "db"}}})
		consumes, leases := consume(erin, "b"), issue(erin)
		if !consumes() || !leases() {
			t.Fatal("the consumer or the database user is missing")
		}
		revoke(erin)
		pipeline()
		secret()
		w.Await("the end of the consumer and the lease", func() bool { return !consumes() && !leases() })
	}

	must(w.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "watch",
		Text: `permit (principal in Hizo::Role::"PipelineOwner", action == Hizo::Action::"watch", resource);`,
	}))
	w.Grant("PipelineOwner", "group/owners", "ml")
	ended := watch(w.member("olga", "owners").Client,
		&hizov1.WatchRequest{Filters: []*hizov1.WatchRequest_Filter{{Vault: "ml", Prefix: true}}})
	must(w.Engineer.Identities().RevokeRole(ctx,
		&hizov1.RoleRequest{Role: "PipelineOwner", Name: "group/owners", Vault: "ml"}))
	ended()

	consumes := consume(w.member("fay", "other"), "c")
	for range 8*60/4 + 1 {
		w.clock.Advance(4 * time.Minute)
		w.Must(fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})
	}
	w.Await("the end of a consumer whose login has expired", func() bool { return !consumes() })
}

// Lena makes bob a SecurityEngineer of her vault. That must not invalidate the device code login
// that bob uses for another team.
func TestPath08_VaultRoleKeepsDeviceLogin(t *testing.T) {
	t.Parallel()
	w, ctx := newGroupFixture(t, 1), t.Context()
	lena := w.Team("a", "lena")
	w.User("bob")
	w.allow("bob", true)
	login := func(link string) *apitest.Session { return must(w.logIn(link, map[string]any{"sub": "b"})) }
	before := login(w.link(w.Engineer, "bob", true))
	for _, role := range []string{"SecurityEngineer", "PipelineOwner"} {
		must(lena.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: role, Name: "bob", Vault: "a"}))
	}
	for i, bob := range []*apitest.Session{before, login("")} {
		must(0, w.run(bob))
		must(bob.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "a", Name: fmt.Sprint("p", i)}))
		w.rejected("device code", w.put(bob, "a"))
		w.rejected("device code", errorOf(bob.Identities().ListWorkloads(ctx, &hizov1.ListIdentitiesRequest{})))
		w.rejected(hizov1.ReasonPermissionDenied,
			errorOf(bob.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "Writer", Name: "bob", Vault: "a"})))
		if roles := w.whoAmI(bob).GetVaultRoles(); len(roles) != 1 || roles[0].GetRole() != "PipelineOwner" {
			t.Errorf("whoami lists %v", roles)
		}
	}
	must(0, w.put(w.Login("bob"), "a"))
	w.configure(func(p *hizov1.SSOProvider) { p.DeviceCodeForEngineers = true })
	must(0, w.put(login(""), "a"))
}
