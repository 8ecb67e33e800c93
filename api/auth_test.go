package api_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// A failed login has the same error and cost whether or not the account exists, and is audited
// before the response.
func TestLoginTellsNothing_Slow(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{Passwords: auth.Params{Memory: 64 << 10, Time: 2, Threads: 1}})
	ctx := t.Context()
	c.User("bob")
	if _, err := c.Engineer.Identities().CreateUser(ctx, &hizov1.CreateUserRequest{Name: "nopassword"}); err != nil {
		t.Fatal(err)
	}
	c.User("gone")
	if _, err := c.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "gone"}); err != nil {
		t.Fatal(err)
	}
	attempts := map[string]string{
		"bob": "a wrong password", "nobody": apitest.Password, "nopassword": apitest.Password, "gone": apitest.Password,
	}
	var message string
	took := make(map[string]time.Duration)
	for user := range attempts {
		took[user] = time.Hour
	}
	tryAll := func() {
		for user, password := range attempts {
			start := time.Now()
			_, err := c.Client().Auth().Login(ctx, &hizov1.LoginRequest{User: user, Password: []byte(password)})
			took[user] = min(took[user], time.Since(start))
			if apitest.Reason(err) != hizov1.ReasonUnauthenticated {
				t.Fatalf("%s: %v", user, err)
			}
			if message == "" {
				message = err.Error()
			}
			if err.Error() != message {
				t.Errorf("%s is told %q, others %q", user, err, message)
			}
		}
	}
	for range 3 {
		tryAll()
	}

	found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: "login", Decision: "failed"})
	if err != nil {
		t.Fatal(err)
	}
	byResource := make(map[string]int)
	for _, rec := range found.GetRecords() {
		byResource[rec.GetResource()]++
		if rec.GetPrincipal() != "anonymous" || rec.GetClientAddress() == "" || rec.GetClaims()["account"] == "" {
			t.Errorf("record: %v", rec)
		}
	}
	// Unknown account names are masked in audit records, because users type passwords into the name
	// field.
	for resource, want := range map[string]int{"user/bob": 3, "user/?": 3, "user/nopassword": 3, "user/gone": 3} {
		if byResource[resource] != want {
			t.Errorf("%s: %d records, want %d", resource, byResource[resource], want)
		}
	}

	// Argon2id with 128 MiB dominates the login time, so a login that skipped hashing would be much
	// faster. Compare the fastest login of each account, and take more samples while machine load
	// skews the result.
	standsOut := func() bool {
		fastest, slowest := time.Hour, time.Duration(0)
		for _, d := range took {
			fastest, slowest = min(fastest, d), max(slowest, d)
		}
		return fastest < slowest/2
	}
	for round := 0; round < 10 && standsOut(); round++ {
		tryAll()
	}
	for user, d := range took {
		if d < took["bob"]/2 {
			t.Errorf("a login of %s takes %v, of bob %v: no password is hashed for it", user, d, took["bob"])
		}
	}
}

func TestSecretIDWorksOnce(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	ctx := t.Context()
	c.Workload("ml/train", "")
	other := c.Workload("ml/other", "")
	id, err := c.Engineer.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "ml/train"})
	if err != nil {
		t.Fatal(err)
	}
	key := apitest.ClientKey()
	req := &hizov1.LoginWorkloadRequest{Workload: "ml/train", SecretId: id.GetSecretId(), ClientKey: key}
	wrong := &hizov1.LoginWorkloadRequest{Workload: "ml/other", SecretId: id.GetSecretId(), ClientKey: key}
	if _, err := c.Client().Auth().LoginWorkload(ctx, wrong); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("another workload's secret id: %v", err)
	}
	once := client.WithRequestID(ctx, client.NewRequestID())
	first, err := c.Client().Auth().LoginWorkload(once, req)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.As(first).Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil {
		t.Fatal(err)
	}
	// Simulate a retry after a lost response: the same request gets a new token, and the first
	// token is revoked.
	second, err := c.Client().Auth().LoginWorkload(once, req)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.As(first).Auth().WhoAmI(ctx,
		&hizov1.WhoAmIRequest{}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("the first token after the retry: %v", err)
	}
	if _, err := c.As(second).Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil {
		t.Errorf("the second token: %v", err)
	}
	// An attacker who has only the used secret id can't log in.
	if _, err := c.Client().Auth().LoginWorkload(ctx, req); apitest.Reason(err) != hizov1.ReasonUsed {
		t.Errorf("another login by the used secret id: %v", err)
	}
	stolen := &hizov1.LoginWorkloadRequest{
		Workload: "ml/train", SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey(),
	}
	if _, err := c.Client().Auth().LoginWorkload(once, stolen); apitest.Reason(err) != hizov1.ReasonRequestReused {
		t.Errorf("the same request id by another client: %v", err)
	}
	if _, err := other.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil {
		t.Errorf("somebody else's token: %v", err)
	}
}

func TestCertificateLogin(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	ctx := t.Context()
	c.User("bob")
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		t.Fatal(err)
	}
	out, err := c.Engineer.Identities().IssueCertificate(ctx,
		&hizov1.IssueCertificateRequest{Principal: "user/bob", Csr: csr})
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(out.GetChainPem())
	cert := tls.Certificate{Certificate: [][]byte{block.Bytes}, PrivateKey: key}
	with := func(cert tls.Certificate) *client.Client {
		cl, err := client.New(client.Config{
			Addrs: c.Addrs(), CA: c.CA, Certificate: func() (*tls.Certificate, error) { return &cert, nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cl.Close() })
		return cl
	}
	login, err := with(cert).Auth().LoginCertificate(ctx, &hizov1.LoginCertificateRequest{})
	if err != nil || login.GetPrincipal() != "user/bob" {
		t.Fatalf("login: %v, %v", login.GetPrincipal(), err)
	}
	me, err := c.As(login).Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	if err != nil || me.GetPrincipal() != "user/bob" || me.GetMethod() != "certificate" {
		t.Errorf("whoami: %v, %v", me, err)
	}
	if _, err := c.Client().Auth().LoginCertificate(ctx,
		&hizov1.LoginCertificateRequest{}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("without a certificate: %v", err)
	}
	// A certificate from another CA is rejected in the TLS handshake.
	self, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: block2serial(t, block)},
		&x509.Certificate{}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	forged := client.Config{Addrs: c.Addrs(), CA: c.CA, Patience: time.Second,
		Certificate: func() (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: [][]byte{self}, PrivateKey: key}, nil
		}}
	cl, err := client.New(forged)
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	if _, err := cl.Auth().LoginCertificate(ctx, &hizov1.LoginCertificateRequest{}); err == nil {
		t.Error("a certificate of another CA logged in")
	}
	// A disabled user can't log in with a certificate.
	if _, err := c.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "bob"}); err != nil {
		t.Fatal(err)
	}
	if _, err := with(cert).Auth().LoginCertificate(ctx,
		&hizov1.LoginCertificateRequest{}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("a disabled user: %v", err)
	}
}

func block2serial(t *testing.T, b *pem.Block) *big.Int {
	t.Helper()
	cert, err := x509.ParseCertificate(b.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return cert.SerialNumber
}

func TestTokensEndAndRenew(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	ctx := t.Context()
	login, err := c.Client().Auth().Login(ctx, &hizov1.LoginRequest{
		User: "alice", Password: []byte(apitest.Password), TtlSeconds: 60,
	})
	if err != nil {
		t.Fatal(err)
	}
	s := c.As(login)
	renewed, err := s.Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: 3600})
	if err != nil || renewed.GetExpiresUnix() < login.GetExpiresUnix()+3000 {
		t.Fatalf("renew: %v, %v", renewed, err)
	}
	most, err := s.Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: 24 * 3600})
	if err != nil || most.GetExpiresUnix() > login.GetExpiresUnix()-60+24*3600+1 {
		t.Errorf("renewed beyond the maximum: %v, %v", most, err)
	}
	if _, err := s.Auth().Renew(ctx,
		&hizov1.RenewRequest{TtlSeconds: 25 * 3600}); apitest.Reason(err) != hizov1.ReasonInvalid {
		t.Errorf("25 hours: %v", err)
	}
	if out, err := s.Auth().Logout(ctx, &hizov1.LogoutRequest{All: true}); err != nil {
		t.Fatal(err, out)
	}
	for _, dead := range []*apitest.Session{s, c.Engineer} {
		if _, err := dead.Auth().WhoAmI(ctx,
			&hizov1.WhoAmIRequest{}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
			t.Errorf("after the logout of all: %v", err)
		}
	}
	again := c.Login("alice")
	if me, err := again.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil ||
		!slices.Contains(me.GetRoles(), "SecurityEngineer") {
		t.Errorf("the next login: %v, %v", me, err)
	}
}

func TestTokensExpireByClusterTime(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := apitest.StartAny(t, apitest.Options{Options: clustertest.Options{Clock: clock}})
	ctx := t.Context()
	login, err := c.Client().Auth().Login(ctx, &hizov1.LoginRequest{
		User: "alice", Password: []byte(apitest.Password), TtlSeconds: 60,
	})
	if err != nil {
		t.Fatal(err)
	}
	s := c.As(login)
	if _, err := s.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil {
		t.Fatal(err)
	}
	before := c.Leader().Store().AuditSize()
	clock.Advance(61 * time.Second)
	if _, err := s.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("an expired token: %v", err)
	}
	for _, rec := range auditLog(t, c, before) {
		if rec.Action == "whoami" { // rejected by validation, so it has no audit record
			t.Errorf("%+v", rec)
		}
	}
	if _, err := c.Engineer.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil {
		t.Errorf("a token that lasts longer: %v", err)
	}
}

// One clock that is hours ahead, on a follower or on the leader, must not expire any token. Cluster
// time advances only as far as a majority of clocks confirms.
func TestOneWrongClockEndsNoLogin(t *testing.T) {
	t.Parallel()
	clocks := map[string]*clustertest.Clock{"n1": {}, "n2": {}, "n3": {}}
	c := apitest.Start(t, apitest.Options{StableLeader: true, Options: clustertest.Options{Clocks: clocks}})
	c.Vault("ml")
	c.Put("ml", "db", "f", "1")
	leader, others := followers(c)
	wrong := others[0]
	caughtUp(c) // otherwise a lagging follower would deliver the earlier put to the new watch
	stream, _, err := opened(t, at(t, c, c.Engineer, wrong.ID), secretFilter("db"))
	if err != nil {
		t.Fatal(err)
	}
	clocks[wrong.ID].Advance(30 * time.Hour)
	c.Put("ml", "db", "f", "2")
	if got := take(t, stream, 1); got[0] != "put ml/db@2" {
		t.Errorf("a watch at a follower whose clock is ahead: %q", got)
	}
	if _, _, err := opened(t, at(t, c, c.Engineer, wrong.ID), secretFilter("db")); err != nil {
		t.Errorf("a new watch there: %v", err)
	}

	clocks[wrong.ID].Advance(-30 * time.Hour)
	clocks[leader.ID].Advance(30 * time.Hour)
	if got := c.Put("ml", "db", "f", "3"); got != 3 {
		t.Errorf("a put while the leader's clock is ahead made version %d", got)
	}
	behind := c.Leader()
	if behind == leader {
		t.Error("the leader with the wrong clock leads on")
	}

	// A leader whose clock is far behind must not reject new request IDs as being from the future.
	// Before setting this leader's clock back, reset the former leader's clock. Otherwise two of
	// the three clocks would be wrong, and no majority would agree on the time.
	clocks[leader.ID].Advance(-30 * time.Hour)
	clocks[behind.ID].Advance(-30 * time.Hour)
	if got := c.Put("ml", "db", "f", "4"); got != 4 {
		t.Errorf("a put while the leader's clock is behind made version %d", got)
	}
	c.Login("alice")
}

func TestGrantMatrix(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	ctx := t.Context()
	c.User("bob")
	c.Workload("ml/train", "")
	for _, role := range []string{"Operator", "Auditor", "PipelineOwner"} {
		s := c.User("u-"+string(role[0]|0x20), role)
		for _, other := range []string{"SecurityEngineer", "Operator", "Auditor", "PipelineOwner"} {
			for _, to := range []string{"bob", s.Principal} {
				if _, err := s.Identities().GrantRole(ctx,
					&hizov1.RoleRequest{Role: other, Name: to}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
					t.Errorf("%s grants %s to %s: %v", role, other, to, err)
				}
			}
			if _, err := s.Identities().RevokeRole(ctx, &hizov1.RoleRequest{
				Role: "SecurityEngineer", Name: "alice",
			}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
				t.Errorf("%s revokes: %v", role, err)
			}
		}
		if _, err := s.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
			Name: "mine", Text: `permit(principal, action == Hizo::Action::"inject", resource);`,
		}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s puts a policy: %v", role, err)
		}
	}
	if _, err := c.Engineer.Identities().GrantRole(ctx, &hizov1.RoleRequest{
		Role: "SecurityEngineer", Name: "workload/ml/train",
	}); apitest.Reason(err) != hizov1.ReasonInvalid {
		t.Errorf("a role for a workload: %v", err)
	}
	if _, err := c.Engineer.Identities().RevokeRole(ctx, &hizov1.RoleRequest{
		Role: "SecurityEngineer", Name: "alice",
	}); apitest.Reason(err) != hizov1.ReasonLastSecurityEngineer {
		t.Errorf("the last SecurityEngineer loses the role: %v", err)
	}
	if _, err := c.Engineer.Identities().DisableUser(ctx,
		&hizov1.DisableRequest{Name: "alice"}); apitest.Reason(err) != hizov1.ReasonLastSecurityEngineer {
		t.Errorf("the last SecurityEngineer is disabled: %v", err)
	}
}

// A cached authorization decision must not be based on roles that the caller no longer has.
func TestRolesAreThoseOfTheDecision(t *testing.T) {
	t.Parallel()
	var between atomic.Pointer[func()]
	c := apitest.Start(t, apitest.Options{StableLeader: true, Configure: func(conf *api.Config) {
		clock := conf.Clock
		conf.Clock = func() time.Time {
			// Periodic tasks read the clock too. Run the hook only when a gRPC call reads it.
			if f := between.Load(); f != nil && bytes.Contains(debug.Stack(), []byte("google.golang.org/grpc")) {
				(*f)()
			}
			return clock()
		}
	}})
	ctx := t.Context()
	eve := c.User("eve", "SecurityEngineer")
	set := func(password string) error {
		return errorOf(eve.Identities().SetPassword(ctx, &hizov1.SetPasswordRequest{
			Name: "eve", Password: []byte(password), Current: []byte(apitest.Password),
		}))
	}
	if err := set(""); err != nil { // from now on, only eve's role allows the call
		t.Fatal(err)
	}
	calls := 0
	f := func() {
		if calls++; calls != 2 { // act on the call's second clock read, which comes after authentication
			return
		}
		between.Store(nil)
		if _, err := c.Engineer.Identities().RevokeRole(ctx,
			&hizov1.RoleRequest{Role: "SecurityEngineer", Name: "eve"}); err != nil {
			t.Error(err)
		}
		if err := set("the first password of all"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("without the role: %v", err)
		}
	}
	between.Store(&f)
	if err := set("another first password"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("decided before the role went, recorded behind: %v", err)
	}
}
