package api_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Expensive validation runs only after the caller is authorized.
func TestWorkComesAfterTheDecision(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "f", "x")
	bob := c.User("bob", "Operator")
	train := c.Workload("ml/train", `permit(principal, action == Hizo::Action::"inject", resource);`)
	put := func(s *client.Client) string {
		_, err := s.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "p", Text: "permit("})
		return apitest.Reason(err)
	}
	inject := func(s *client.Client) string {
		_, err := s.Secrets().Inject(ctx, &hizov1.InjectRequest{
			Refs: []*hizov1.InjectRequest_Ref{{Vault: "ml", Path: "db", Field: "f"}}, ExecutionKey: []byte("none"),
		})
		return apitest.Reason(err)
	}
	for i, tc := range []struct{ got, want string }{
		{
			put(c.Client()), hizov1.ReasonUnauthenticated,
		}, {put(bob.Client), hizov1.ReasonPermissionDenied}, {put(c.Engineer.Client), hizov1.ReasonInvalid},
		{
			inject(c.Client()), hizov1.ReasonUnauthenticated,
		}, {inject(bob.Client), hizov1.ReasonPermissionDenied}, {inject(train.Client), hizov1.ReasonInvalid},
	} {
		if tc.got != tc.want {
			t.Errorf("call %d: %s, want %s", i, tc.got, tc.want)
		}
	}
}

// If an authorized call fails, its audit record is written before the response is sent.
func TestFailedAttemptsAreAudited(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	s := c.Engineer
	c.User("bob")
	for action, tc := range map[string]struct {
		call   func() error
		detail string
	}{
		"put": {func() error {
			_, err := s.Secrets().Put(ctx, &hizov1.PutRequest{
				Vault: "nowhere", Path: "db", Fields: map[string][]byte{"f": nil},
			})
			return err
		}, hizov1.ReasonNotFound},
		"policy.put": {func() error {
			_, err := s.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "p", Text: "permit("})
			return err
		}, hizov1.ReasonInvalid},
		"cluster.approve": {func() error {
			_, err := s.Cluster().Approve(ctx, &hizov1.ApproveRequest{
				Node: c.Nodes[1].ID, KeyFingerprint: strings.Repeat("0", 64),
			})
			return err
		}, hizov1.ReasonInvalid},
		"certificate.issue": {func() error {
			_, err := s.Identities().IssueCertificate(ctx,
				&hizov1.IssueCertificateRequest{Principal: "user/bob", Csr: []byte("none")})
			return err
		}, hizov1.ReasonInvalid},
		"password.set": {func() error {
			_, err := s.Identities().SetPassword(ctx, &hizov1.SetPasswordRequest{
				Name: "alice", Password: []byte("another long password"),
			})
			return err
		}, hizov1.ReasonInvalid},
	} {
		before := c.Leader().Store().AuditSize()
		if err := tc.call(); apitest.Reason(err) != tc.detail {
			t.Errorf("%s: %v", action, err)
		}
		found := 0
		for _, rec := range auditLog(t, c, before) {
			if rec.Action == action {
				found++
				if rec.Decision != fsm.Failed || rec.Principal != "user/alice" ||
					rec.Detail != "not applied: "+tc.detail {
					t.Errorf("%s: %+v", action, rec)
				}
			}
		}
		if found != 1 {
			t.Errorf("%s: %d records", action, found)
		}
	}
}

// Calls that any principal may make are rate-limited, so that they can't fill the audit log. This
// rate limit does not apply to calls that access secrets.
func TestSelfServiceHasALowRate(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{Limits: api.Limits{Rates: ratelimit.Config{
		Self: limit.Rate{Every: time.Hour, Burst: 5},
	}}})
	ctx := t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "f", "x")
	bob := c.User("bob")
	identities := hizov1.NewAuthServiceClient(dial(t, c, c.Leader().ID))
	rejected := 0
	for range 20 {
		if _, err := identities.WhoAmI(bearer(ctx, bob.Token),
			&hizov1.WhoAmIRequest{}); reasonOf(err) == hizov1.ReasonRateLimited {
			rejected++
		}
	}
	if rejected != 15 {
		t.Errorf("%d of 20 were rejected", rejected)
	}
	if _, err := hizov1.NewPolicyServiceClient(dial(t, c, c.Leader().ID)).Explain(bearer(ctx, bob.Token),
		&hizov1.ExplainRequest{
			Principal: "user/bob", Action: "reveal", Resource: "ml/db",
		}); reasonOf(err) != hizov1.ReasonRateLimited {
		t.Errorf("another action of the same sort: %v", err)
	}
	for range 50 {
		if _, err := c.Engineer.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "db"}); err != nil {
			t.Fatal(err)
		}
	}
	c.Await("the counts", func() bool {
		return counted(t, c, "user/bob", "whoami", fsm.Failed) == 15 &&
			counted(t, c, "user/bob", "policy.explain", fsm.Failed) == 1
	})
	found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{
		Principal: "user/bob", Action: "policy.explain", Decision: "failed",
	})
	if err != nil || len(found.GetRecords()) != 1 {
		t.Fatalf("%v, %v", found, err)
	}
	if rec := found.GetRecords()[0]; rec.GetClientAddress() != "127.0.0.1" ||
		rec.GetClaims()["resources"] != "user/bob" {
		t.Errorf("the count says neither where from nor about what: %v", rec)
	}
}

// The self-service rate limit applies to every action that the policies allow for all principals.
// This test must include a call for each of those actions.
func TestAllSelfServiceHasALowRate(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true, Limits: api.Limits{Rates: ratelimit.Config{
		Self: limit.Rate{Every: time.Hour, Burst: 3},
	}}})
	conn := dial(t, c, c.Leader().ID)
	calls := map[policy.Action]func(ctx context.Context, self string) error{
		policy.WhoAmI: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewAuthServiceClient(conn).WhoAmI(ctx, &hizov1.WhoAmIRequest{}))
		},
		policy.ClusterStatus: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewClusterServiceClient(conn).Status(ctx, &hizov1.StatusRequest{}))
		},
		policy.PasswordSet: func(ctx context.Context, self string) error {
			_, user, _ := strings.Cut(self, "/")
			return errorOf(hizov1.NewIdentityServiceClient(conn).SetPassword(ctx, &hizov1.SetPasswordRequest{
				Name: user, Current: []byte(apitest.Password), Password: []byte(apitest.Password),
			}))
		},
		policy.PolicyExplain: func(ctx context.Context, self string) error {
			return errorOf(hizov1.NewPolicyServiceClient(conn).Explain(ctx, &hizov1.ExplainRequest{
				Principal: self, Action: "reveal", Resource: "ml/db",
			}))
		},
		policy.LeaseList: func(ctx context.Context, self string) error {
			return errorOf(hizov1.NewLeaseServiceClient(conn).List(ctx, &hizov1.ListLeasesRequest{Identity: self}))
		},
		policy.LeaseRevoke: func(ctx context.Context, self string) error {
			return errorOf(hizov1.NewLeaseServiceClient(conn).Revoke(ctx, &hizov1.RevokeLeasesRequest{Identity: self}))
		},
		policy.TokenRenew: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewAuthServiceClient(conn).Renew(ctx, &hizov1.RenewRequest{}))
		},
		policy.TokenRevoke: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewAuthServiceClient(conn).Logout(ctx, &hizov1.LogoutRequest{}))
		},
		policy.Consume: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewWatchServiceClient(conn).LeaveConsumer(ctx,
				&hizov1.LeaveConsumerRequest{Id: uuid.NewString()}))
		},
		policy.Status: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewOverviewServiceClient(conn).GetOverview(ctx, &hizov1.GetOverviewRequest{}))
		},
		policy.Search: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewOverviewServiceClient(conn).Find(ctx, &hizov1.FindRequest{}))
		},
		policy.PasskeyEnroll: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewPasskeyServiceClient(conn).EnrollPasskey(ctx,
				&hizov1.EnrollPasskeyRequest{Code: auth.NewToken(auth.LinkCode).Reveal()}))
		},
		policy.PasskeyList: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewPasskeyServiceClient(conn).GetPasskeys(ctx, &hizov1.GetPasskeysRequest{}))
		},
		policy.PasskeyRevoke: func(ctx context.Context, _ string) error {
			return errorOf(hizov1.NewPasskeyServiceClient(conn).RevokePasskey(ctx, &hizov1.RevokePasskeyRequest{}))
		},
		policy.Watch: func(ctx context.Context, _ string) error {
			stream, err := hizov1.NewWatchServiceClient(conn).Watch(ctx, &hizov1.WatchRequest{Pipeline: true})
			if err != nil {
				return err
			}
			return errorOf(stream.Recv())
		},
	}
	for _, s := range []*apitest.Session{c.User("bob"), c.Workload("ml/train", "")} {
		who, err := name.ParsePrincipal(s.Principal)
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if err := calls[policy.PolicyExplain](bearer(t.Context(), s.Token), s.Principal); err != nil {
				t.Fatal(err)
			}
		}
		for _, action := range policy.Actions() {
			free := false
			for _, on := range []policy.Resource{
				policy.System(), policy.Identity(who), policy.Vault("ml"), policy.Secret("ml", "db"),
				policy.Pipeline("ml", "train"), policy.LeaseRole("ml", "db"),
			} {
				free = free || policy.NeedsNoPermission(policy.Request{Principal: who, Action: action, Resource: on})
			}
			call, known := calls[action]
			switch {
			case !free:
			case !known:
				t.Errorf("%s may %s without any right: add a call of it", who, action)
			case who.Kind != name.KindUser &&
				(action == policy.PasswordSet || action == policy.PasskeyList || action == policy.PasskeyRevoke):
			// Skip these actions for workloads, which have neither a password nor passkeys.
			default:
				if err := call(bearer(t.Context(), s.Token), s.Principal); reasonOf(err) != hizov1.ReasonRateLimited {
					t.Errorf("%s by %s: %v", action, who, err)
				}
			}
		}
	}
}

// fullDisks wraps a node to simulate full disks: while the full flag is set, no command is
// committed.
type fullDisks struct {
	api.Node
	full *atomic.Bool
}

func (n fullDisks) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if n.full.Load() {
		return fsm.Result{}, cluster.ErrDiskFull
	}
	return n.Node.Propose(ctx, cmd)
}

// Clients keep the secret values that they hold during an outage, so a denial must never look like
// an outage. If the denial's audit record cannot be written, the client still gets the denial, and
// the server counts it for a later audit record.
func TestRejectionsDoNotLookLikeOutages(t *testing.T) {
	t.Parallel()
	var full atomic.Bool
	opts := alone(api.Limits{Rates: ratelimit.Config{Denials: limit.Rate{Every: time.Hour, Burst: 1}}})
	opts.Wrap = func(_ string, n api.Node) api.Node { return fullDisks{n, &full} }
	c := apitest.Start(t, opts)
	c.Vault("ml")
	train := c.Workload("ml/train", "")
	c.Put("ml", "db", "f", "x")
	must(c.Engineer.Secrets().Destroy(t.Context(),
		&hizov1.ChangeVersionsRequest{Vault: "ml", Path: "db", Versions: []uint32{1}}))
	full.Store(true)
	_, err := c.Engineer.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{Vault: "ml", Path: "db"})
	if apitest.Reason(err) != hizov1.ReasonDestroyed {
		t.Errorf("a destroyed version: %v", err)
	}
	for _, obstacle := range []string{"full disks", "rate limit"} {
		_, err := train.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{Vault: "ml", Path: "db"})
		if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s: %v", obstacle, err)
		}
	}
	full.Store(false)
	c.Await("the counts", func() bool { return counted(t, c, train.Principal, "reveal", fsm.Denied) == 2 })
}

// between wraps a node to call hook once, between the commit of a call's audit record and the
// call's response.
type between struct {
	api.Node
	action string
	hook   func()
	armed  *atomic.Bool
}

func (b *between) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	r, err := b.Node.Propose(ctx, cmd)
	if err == nil && len(cmd.Audits) == 1 && cmd.Audits[0].Action == b.action && b.armed.CompareAndSwap(true, false) {
		b.hook()
	}
	return r, err
}

// A list RPC first commits its audit record, and then reads the items. If the caller loses
// permission between these two steps, the items are not returned.
func TestListsAreReauthorized(t *testing.T) {
	t.Parallel()
	for action, list := range map[string]func(ctx context.Context, s *apitest.Session) error{
		"list": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Secrets().List(ctx, &hizov1.ListSecretsRequest{Vault: "ml"})
			return err
		},
		"versions": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Secrets().Versions(ctx, &hizov1.VersionsRequest{Vault: "ml", Path: "db"})
			return err
		},
		"user.list": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Identities().ListUsers(ctx, &hizov1.ListIdentitiesRequest{})
			return err
		},
		"role.list": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Identities().ListRoles(ctx, &hizov1.ListRolesRequest{})
			return err
		},
		"policy.list": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Policies().ListPolicies(ctx, &hizov1.ListPoliciesRequest{})
			return err
		},
		"cluster.members": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Cluster().Members(ctx, &hizov1.MembersRequest{})
			return err
		},
		"keys.list": func(ctx context.Context, s *apitest.Session) error {
			_, err := s.Keys().ListKeyRotations(ctx, &hizov1.ListKeyRotationsRequest{})
			return err
		},
	} {
		t.Run(action, func(t *testing.T) {
			var armed atomic.Bool
			var revoke func()
			opts := apitest.Options{Wrap: func(_ string, n api.Node) api.Node {
				return &between{Node: n, action: action, armed: &armed, hook: func() { revoke() }}
			}}
			opts.Nodes, opts.Development = 1, true
			c := apitest.Start(t, opts)
			ctx := t.Context()
			c.Vault("ml")
			c.Put("ml", "db", "f", "x")
			bob := c.User("bob", "SecurityEngineer")
			revoke = func() {
				if _, err := c.Engineer.Identities().RevokeRole(ctx,
					&hizov1.RoleRequest{Role: "SecurityEngineer", Name: "bob"}); err != nil {
					t.Error(err)
				}
			}
			if err := list(ctx, bob); err != nil {
				t.Fatal(err)
			}
			armed.Store(true)
			if err := list(ctx, bob); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
				t.Errorf("%s after the revocation: %v", action, err)
			}
			if counted(t, c, "user/bob", action, fsm.Denied) != 1 {
				t.Error("the denial is not audited")
			}
		})
	}
}

func TestOnesOwnPassword(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	bob := c.User("bob")
	other := c.Login("bob")
	next := []byte("a new long password")
	set := func(ctx context.Context, s *apitest.Session, user string, current string) error {
		_, err := s.Identities().SetPassword(ctx, &hizov1.SetPasswordRequest{
			Name: user, Password: next, Current: []byte(current),
		})
		return err
	}
	alive := func(s *apitest.Session) bool {
		_, err := s.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
		if err != nil && apitest.Reason(err) != hizov1.ReasonUnauthenticated {
			t.Fatal(err)
		}
		return err == nil
	}
	if err := set(ctx, bob, "bob", ""); apitest.Reason(err) != hizov1.ReasonInvalid {
		t.Errorf("without the current password: %v", err)
	}
	if err := set(ctx, bob, "bob", "a wrong password"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("with a wrong one: %v", err)
	}
	if !alive(other) {
		t.Error("a rejected change ended a login")
	}
	once := client.WithRequestID(ctx, client.NewRequestID())
	for try := range 2 { // the retry must succeed although the password has already changed
		if err := set(once, bob, "bob", apitest.Password); err != nil {
			t.Errorf("try %d: %v", try, err)
		}
	}
	if !alive(bob) || alive(other) {
		t.Errorf("the login of the change lives: %t, the other: %t", alive(bob), alive(other))
	}
	if _, err := c.Client().Auth().Login(ctx, &hizov1.LoginRequest{
		User: "bob", Password: []byte(apitest.Password),
	}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("the old password: %v", err)
	}
	// A caller who has permission to change another user's password does not need the current
	// password. The change revokes all of that user's tokens.
	if err := set(ctx, c.Engineer, "bob", ""); err != nil {
		t.Fatal(err)
	}
	if alive(bob) {
		t.Error("a login outlived the change by a SecurityEngineer")
	}
	if !alive(c.Engineer) {
		t.Error("the SecurityEngineer is logged out")
	}
}

// A token can't be used to brute-force its owner's password: each guess counts against the login
// rate limit.
func TestGuessingByAToken(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{Limits: api.Limits{Rates: ratelimit.Config{Anonymous: limit.LimiterConfig{
		Address: limit.Rate{Every: 1, Burst: 1 << 20}, Pair: limit.Rate{Every: time.Hour, Burst: 4},
	}}}})
	bob := c.User("bob") // uses one login of the burst
	identities := hizov1.NewIdentityServiceClient(dial(t, c, c.Leader().ID))
	reasons := map[string]int{}
	for range 10 {
		_, err := identities.SetPassword(bearer(t.Context(), bob.Token), &hizov1.SetPasswordRequest{
			Name: "bob", Password: []byte("a new long password"), Current: []byte("a guess"),
		})
		reasons[reasonOf(err)]++
	}
	if reasons[hizov1.ReasonPermissionDenied] != 3 || reasons[hizov1.ReasonRateLimited] != 7 {
		t.Errorf("%v", reasons)
	}
}

// RevokeTokens revokes all credentials of a principal except its password.
func TestCredentialsDieWithTheTokens(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	c.User("bob")
	c.Workload("ml/train", "")
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		t.Fatal(err)
	}
	issue := func(seconds int64) tls.Certificate {
		out, err := c.Engineer.Identities().IssueCertificate(ctx, &hizov1.IssueCertificateRequest{
			Principal: "user/bob", Csr: csr, TtlSeconds: seconds,
		})
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode(out.GetChainPem())
		return tls.Certificate{Certificate: [][]byte{block.Bytes}, PrivateKey: key}
	}
	login := func(cert tls.Certificate) (*hizov1.LoginResponse, error) {
		cl, err := client.New(client.Config{
			Addrs: c.Addrs(), CA: c.CA, Certificate: func() (*tls.Certificate, error) { return &cert, nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		return cl.Auth().LoginCertificate(ctx, &hizov1.LoginCertificateRequest{})
	}
	// A token from a certificate login expires with the certificate, and can't be renewed beyond
	// that.
	end := time.Now().Add(600 * time.Second).Unix()
	short, err := login(issue(600))
	if err != nil || short.GetExpiresUnix() > end+30 {
		t.Fatalf("a login by a certificate of ten minutes: %v, %v", short, err)
	}
	renewed, err := c.As(short).Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: 3600})
	if err != nil || renewed.GetExpiresUnix() > end+30 {
		t.Errorf("renewed: %v, %v", renewed, err)
	}
	cert := issue(3600)
	id, err := c.Engineer.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "ml/train"})
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{"user/bob", "workload/ml/train"} {
		if _, err := c.Engineer.Identities().RevokeTokens(ctx, &hizov1.RevokeTokensRequest{Principal: p}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := login(cert); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("by the certificate: %v", err)
	}
	if _, err := c.Client().Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
		Workload: "ml/train", SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey(),
	}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("by the secret id: %v", err)
	}
	if _, err := login(issue(3600)); err != nil {
		t.Errorf("by a certificate that was issued since: %v", err)
	}
}

// rejecting wraps a node so that a test can make proposals fail. It affects only the audit records
// that aggregate anonymous calls.
type rejecting struct {
	api.Node
	mu   sync.Mutex
	code fsm.Code
	err  error
	seen int
}

func (f *rejecting) ForwardRecord(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	return f.Propose(ctx, cmd) // this node is the leader
}

func (f *rejecting) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	f.mu.Lock()
	code, err := f.code, f.err
	if cmd.Principal == "anonymous" && (code != 0 || err != nil) {
		f.seen++
		f.mu.Unlock()
		return fsm.Result{Code: code}, err
	}
	f.mu.Unlock()
	return f.Node.Propose(ctx, cmd)
}

// Rejected calls are counted in memory, and the counts are later written as an audit record. If
// that record fails to commit for any reason, the counts are kept.
func TestCountsAreKeptUntilCommitted_Slow(t *testing.T) {
	t.Parallel()
	for what, fault := range map[string]*rejecting{
		"superseded": {code: fsm.CodeSuperseded}, "fenced": {code: fsm.CodeFenced},
		"error": {err: errors.New("no majority")},
	} {
		t.Run(what, func(t *testing.T) {
			opts := apitest.Options{Wrap: func(_ string, n api.Node) api.Node { fault.Node = n; return fault }}
			opts.Nodes, opts.Development = 1, true
			code, failure := fault.code, fault.err
			fault.code, fault.err = 0, nil
			c := apitest.Start(t, opts)
			fault.mu.Lock()
			fault.code, fault.err = code, failure
			fault.mu.Unlock()
			conn := hizov1.NewAuthServiceClient(dial(t, c, c.Leader().ID))
			for range 7 {
				_, _ = conn.WhoAmI(bearer(t.Context(), auth.NewToken(auth.AccessToken).Reveal()),
					&hizov1.WhoAmIRequest{})
			}
			c.Await("a rejected record", func() bool {
				fault.mu.Lock()
				defer fault.mu.Unlock()
				return fault.seen > 0
			})
			fault.mu.Lock()
			fault.code, fault.err = 0, nil
			fault.mu.Unlock()
			c.Await("the counts", func() bool { return counted(t, c, "anonymous", "authenticate", fsm.Failed) == 7 })
		})
	}
}
