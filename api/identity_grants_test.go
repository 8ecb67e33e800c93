package api_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// leaver is a user who is leaving the organization, and who has given others every kind of access
// (grant). Its fields are the sessions that logged in through those grants.
type leaver struct {
	*apitest.Session
	bySecretID, byCertificate, byPassword *apitest.Session
}

func startLeaver(t *testing.T, c *apitest.Cluster) *leaver {
	t.Helper()
	ctx := t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c.Vault("ml")
	m := &leaver{Session: c.User("mallory", "SecurityEngineer", "Operator")}
	must(m.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: "ml/job"}))
	must(m.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "ml/job"}))
	id, err := m.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "ml/job"})
	must(id, err)
	login, err := c.Client().Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
		Workload: "ml/job", SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey(),
	})
	must(login, err)
	m.bySecretID = c.As(login)

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(key, err)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	must(csr, err)
	issued, err := m.Identities().IssueCertificate(ctx,
		&hizov1.IssueCertificateRequest{Principal: "workload/ml/job", Csr: csr})
	must(issued, err)
	block, _ := pem.Decode(issued.GetChainPem())
	cl, err := client.New(client.Config{Addrs: c.Addrs(), CA: c.CA, Certificate: func() (*tls.Certificate, error) {
		return &tls.Certificate{Certificate: [][]byte{block.Bytes}, PrivateKey: key}, nil
	}})
	must(cl, err)
	t.Cleanup(func() { _ = cl.Close() })
	login, err = cl.Auth().LoginCertificate(ctx, &hizov1.LoginCertificateRequest{})
	must(login, err)
	m.byCertificate = c.As(login)

	must(m.Identities().CreateUser(ctx, &hizov1.CreateUserRequest{Name: "dave", Password: []byte(apitest.Password)}))
	m.byPassword = c.Login("dave")
	must(m.Cluster().CreateJoinToken(ctx, &hizov1.JoinTokenRequest{
		Node: "n9", KeyFingerprint: strings.Repeat("ab", 32),
	}))
	must(m.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "both",
		Text: `permit (principal == Hizo::User::"dave", action == Hizo::Action::"list", resource);
forbid (principal == Hizo::Workload::"ml/job", action == Hizo::Action::"inject", resource);`}))
	must(m.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "strict",
		Text: `forbid (principal == Hizo::Workload::"ml/job", action == Hizo::Action::"inject", resource);`,
	}))
	return m
}

// grantsOf returns the revocable grants of a user.
func grantsOf(t *testing.T, c *apitest.Cluster, user string) []*hizov1.Grant {
	t.Helper()
	l, err := c.Engineer.Identities().ListGrants(t.Context(), &hizov1.ListGrantsRequest{Principal: user})
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(l.GetGrants(), func(g *hizov1.Grant) bool { return !g.GetRevocable() })
}

func kindsOf(grants []*hizov1.Grant) string {
	var kinds []string
	for _, g := range grants {
		kind, _, _ := strings.Cut(g.GetName(), "/")
		kinds = append(kinds, kind)
	}
	return strings.Join(kinds, " ")
}

// Disabling a user revokes that user's tokens. The access that the user gave to others (grants)
// stays valid, and ListGrants reports it. Revoking a grant also revokes the tokens that were issued
// through it.
func TestGrantsOfADepartingUser(t *testing.T) {
	t.Parallel()
	ci := startCI(t)
	c := ci.Cluster
	ctx := t.Context()
	m := startLeaver(t, c)
	ci.bind(&hizov1.Binding{Name: "ml/alices", Issuer: "ci", Workload: "ml/job", Match: match("repository", "org/other")})
	if _, err := m.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: "ml/back", Issuer: "ci", Workload: "ml/job", Match: match("repository", "mallory/own"),
	}}); err != nil {
		t.Fatal(err)
	}
	byBinding := ci.login(map[string]any{"repository": "mallory/own"})

	if _, err := c.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "mallory"}); err != nil {
		t.Fatal(err)
	}
	if got := alive(t, m.Session); got != hizov1.ReasonUnauthenticated {
		t.Errorf("a disabled person is logged in: %q", got)
	}
	grants := grantsOf(t, c, "mallory")
	if got := kindsOf(grants); got != "binding certificate join-token password policy secret-id secret-id" {
		t.Fatalf("made: %s", got)
	}
	used := 0
	for _, g := range grants {
		if g.GetUsedUnix() > 0 {
			used++
		}
	}
	if used != 4 {
		t.Errorf("%d are shown as used, want the binding, the certificate, the password and one secret id: %v", used,
			grants)
	}
	logins := map[string]*apitest.Session{
		"binding": byBinding, "certificate": m.byCertificate, "password": m.byPassword, "secret-id": m.bySecretID,
	}
	for kind, s := range logins {
		if got := alive(t, s); got != "" {
			t.Errorf("the login by %s ended with the person: %q", kind, got)
		}
	}
	for len(grants) > 0 {
		kind, _, _ := strings.Cut(grants[0].GetName(), "/")
		last := !slices.ContainsFunc(grants[1:], func(g *hizov1.Grant) bool {
			return strings.HasPrefix(g.GetName(), kind)
		})
		end := &hizov1.RevokeGrantRequest{User: "mallory", Grant: grants[0].GetName()}
		if _, err := c.Engineer.Identities().RevokeGrant(ctx, end); err != nil {
			t.Fatalf("end %s: %v", end.GetGrant(), err)
		}
		if _, err := c.Engineer.Identities().RevokeGrant(ctx, end); kind != "password" &&
			apitest.Reason(err) != hizov1.ReasonNotFound {
			t.Errorf("end %s again: %v", end.GetGrant(), err)
		}
		if grants = grants[1:]; len(grantsOf(t, c, "mallory")) != len(grants) {
			t.Errorf("after %s: %v", end.GetGrant(), grantsOf(t, c, "mallory"))
		}
		for other, s := range logins {
			if want := other == kind && last; want && alive(t, s) == "" {
				t.Errorf("the login by %s goes on", other)
			}
		}
		if last {
			delete(logins, kind)
		}
		for other, s := range logins {
			if got := alive(t, s); other != kind && got != "" {
				t.Errorf("ending the %s ended the login by %s: %q", kind, other, got)
			}
		}
	}
	p, err := c.Engineer.Policies().GetPolicy(ctx, &hizov1.GetPolicyRequest{Name: "both"})
	if err != nil || strings.Contains(p.GetText(), "permit") || !strings.Contains(p.GetText(), "forbid") {
		t.Errorf("what the policy forbade is permitted now: %v, %v", p, err)
	}
	if _, err := c.Engineer.Identities().RevokeGrant(ctx, &hizov1.RevokeGrantRequest{
		User: "mallory", Grant: "binding/ml/alices",
	}); apitest.Reason(err) != hizov1.ReasonNotFound {
		t.Errorf("ended what somebody else made: %v", err)
	}
	if _, err := c.Engineer.Identities().ListGrants(ctx,
		&hizov1.ListGrantsRequest{Principal: "nobody"}); apitest.Reason(err) != hizov1.ReasonNotFound {
		t.Errorf("a list of nobody: %v", err)
	}
}

// Some grants, such as pipelines and roles, need a manual review when a user leaves. ListGrants
// reports each of them for every user who has changed it.
func TestGrantsToReview(t *testing.T) {
	t.Parallel()
	c := startRotating(t, 1)
	ctx, eve := t.Context(), c.User("eve", "SecurityEngineer")
	must(eve.Identities().CreateUser(ctx, &hizov1.CreateUserRequest{Name: "twin"}))
	must(eve.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "Auditor", Name: "twin"}))
	must(eve.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: "ml/job"}))
	must(c.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "ml", Name: "train"}))
	for _, as := range []*apitest.Session{eve, c.Engineer} {
		must(as.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
			Vault: "ml", Name: "train",
			Set: []*hizov1.PipelineVariable{{Name: strings.ToUpper(as.Principal[5:]), Reference: "hizo://ml/key#pin"}},
		}))
	}
	must(eve.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "ml", Name: "train", Users: []string{"twin"}}))
	must(eve.Upstreams().PutUpstream(ctx, &hizov1.PutUpstreamRequest{
		Vault: "ml", Name: "llm", Kind: "http", Secret: "ml/key",
		Options: map[string]string{"url": "https://eve.example", "allow": "GET /models"},
	}))
	must(eve.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "key", Target: "generated", Options: map[string]string{"field": "pin"}, EverySeconds: 86400,
	}))
	must(c.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "eve"}))

	var got []string
	for _, g := range must(c.Engineer.Identities().ListGrants(ctx,
		&hizov1.ListGrantsRequest{Principal: "user/eve"})).GetGrants() {
		got = append(got, g.GetName()+": "+g.GetCommand())
	}
	if want := []string{
		"pipeline-user/ml/train/user/twin: hizo pipeline disallow ml/train user/twin",
		"pipeline/ml/train: hizo pipeline show ml/train",
		"role/Auditor/twin: hizo role revoke Auditor twin",
		"rotation/ml/key: hizo rotation status ml/key",
		"upstream/ml/llm: hizo upstream show ml/llm",
		"user/twin: hizo user show twin",
		"workload/ml/job: hizo workload show ml/job",
	}; !slices.Equal(got, want) {
		t.Errorf("listed:\n%s", strings.Join(got, "\n"))
	}
}

// Every user may revoke their own tokens. That permission must not let them revoke other users'
// credentials.
func TestOnlySecurityEngineersRevokeGrants(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	ctx := t.Context()
	m, bob := startLeaver(t, c), c.User("bob")
	grants := grantsOf(t, c, "mallory")
	for _, g := range grants {
		end := &hizov1.RevokeGrantRequest{User: "bob", Grant: g.GetName()}
		if _, err := bob.Identities().RevokeGrant(ctx, end); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("a user without a role ends %s: %v", g.GetName(), err)
		}
		if _, err := c.Engineer.Identities().RevokeGrant(ctx, end); apitest.Reason(err) != hizov1.ReasonNotFound {
			t.Errorf("%s ends as a grant of somebody else: %v", g.GetName(), err)
		}
	}
	if left := grantsOf(t, c, "mallory"); len(left) != len(grants) || alive(t, m.byCertificate) != "" {
		t.Errorf("left are: %s", kindsOf(left))
	}
	// An invalid grant name is not written to the audit log.
	for _, kind := range []string{"certificate", "binding", "issuer", "policy", "password"} {
		_, err := bob.Identities().RevokeGrant(ctx, &hizov1.RevokeGrantRequest{
			User: "bob", Grant: kind + "/" + strings.Repeat("ab", 200),
		})
		if apitest.Reason(err) != hizov1.ReasonInvalid {
			t.Errorf("a %s with a long name: %s", kind, apitest.Reason(err))
		}
	}
}

// ListGrants includes grants that give no access at the moment, but could give access again later.
func TestDormantGrantsAreListed(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	m := startLeaver(t, c)
	want := kindsOf(grantsOf(t, c, "mallory"))
	// The secret ID must stay listed after this logout. The client that used the ID could still
	// retry its login request, and would get a new token.
	if _, err := m.bySecretID.Auth().Logout(t.Context(), &hizov1.LogoutRequest{}); err != nil {
		t.Fatal(err)
	}
	// The password must stay listed while its user is disabled, because it works again if the user
	// is enabled.
	if _, err := m.Identities().DisableUser(t.Context(), &hizov1.DisableRequest{Name: "dave"}); err != nil {
		t.Fatal(err)
	}
	if got := kindsOf(grantsOf(t, c, "mallory")); got != want {
		t.Errorf("listed are %s, want %s", got, want)
	}
}

// Revoking a policy keeps its forbid statements as they were written. Cedar's own printer would make
// these longer than a policy may be.
func TestRevokedPolicyKeepsItsForbids(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	ctx, eve := t.Context(), c.User("eve", "SecurityEngineer")
	const permit = `// für; dave
@id("a;") permit(principal==Hizo::User::"dave",action==Hizo::Action::"list",resource);`
	forbid := `/* ü; */@id("b")forbid(principal,action==Hizo::Action::"inject",resource)when{resource.path=="` +
		strings.Repeat(";", 155) + `"};`
	forbids := strings.Repeat(forbid, 31)
	must(eve.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "big", Text: permit + forbids + permit + forbids}))
	must(c.Engineer.Identities().RevokeGrant(ctx, &hizov1.RevokeGrantRequest{User: "eve", Grant: "policy/big"}))
	p, err := c.Engineer.Policies().GetPolicy(ctx, &hizov1.GetPolicyRequest{Name: "big"})
	if err != nil || p.GetText() != forbids+forbids {
		t.Errorf("left is %.300q: %v", p.GetText(), err)
	}
}
