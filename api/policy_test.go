package api_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

func TestPolicies(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	p := c.Engineer.Policies()
	c.Vault("ml")
	c.Put("ml", "db/main", "password", "x")
	c.Put("ml", "db/other", "password", "x")
	train := c.Workload("ml/train", "")
	bob := c.User("bob")
	inject := func(path string) string {
		_, err := train.Secrets().Inject(ctx, &hizov1.InjectRequest{
			Refs: []*hizov1.InjectRequest_Ref{
				{Vault: "ml", Path: path, Field: "password"},
			}, ExecutionKey: executionKey(t),
		})
		return apitest.Reason(err)
	}
	explain := func(s *apitest.Session, principal, action, resource string) (*hizov1.ExplainResponse, string) {
		out, err := s.Policies().Explain(ctx, &hizov1.ExplainRequest{
			Principal: principal, Action: action, Resource: resource,
		})
		return out, apitest.Reason(err)
	}
	if got := inject("db/main"); got != hizov1.ReasonPermissionDenied {
		t.Errorf("without a policy: %q", got)
	}
	if out, r := explain(c.Engineer, "workload/ml/train", "inject", "ml/db/main"); r != "" || out.GetAllowed() ||
		len(out.GetMissing()) == 0 {
		t.Errorf("explain: %v %s", out, r)
	}
	const text = `permit(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/db/main");`
	put, err := p.PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "train", Text: text})
	if err != nil || put.GetBy() != "user/alice" {
		t.Fatalf("%v, %v", put, err)
	}
	if got := inject("db/main"); got != "" {
		t.Errorf("with the policy: %q", got)
	}
	if got := inject("db/other"); got != hizov1.ReasonPermissionDenied {
		t.Errorf("another secret: %q", got)
	}
	if out, r := explain(c.Engineer, "workload/ml/train", "inject", "ml/db/main"); r != "" || !out.GetAllowed() ||
		!slices.Contains(out.GetPolicies(), "train") {
		t.Errorf("explain: %v %s", out, r)
	}
	// Users may request explanations for themselves, but not for other principals.
	if out, r := explain(bob, "user/bob", "reveal", "ml/db/main"); r != "" || out.GetAllowed() {
		t.Errorf("bob about himself: %v %s", out, r)
	}
	if _, r := explain(bob, "user/alice", "reveal", "ml/db/main"); r != hizov1.ReasonPermissionDenied {
		t.Errorf("bob about alice: %s", r)
	}
	for _, bad := range [][3]string{
		{"bob", "reveal", "ml/db"}, {"user/bob", "fly", ""}, {"user/bob", "reveal", "ml"},
		{"user/bob", "whoami", "hunter2"}, {"user/bob", "role.grant", "King"},
	} {
		if _, r := explain(c.Engineer, bad[0], bad[1], bad[2]); r != hizov1.ReasonInvalid {
			t.Errorf("%v: %q", bad, r)
		}
	}
	if out, r := explain(c.Engineer, "user/nobody", "whoami", ""); r != "" || out.GetAllowed() ||
		!strings.Contains(strings.Join(out.GetMissing(), " "), "does not exist") {
		t.Errorf("nobody: %v %s", out, r)
	}
	// If a request has two references and only one is permitted, neither value is returned.
	_, err = train.Secrets().Inject(ctx, &hizov1.InjectRequest{
		Refs: []*hizov1.InjectRequest_Ref{
			{Vault: "ml", Path: "db/main", Field: "password"}, {Vault: "ml", Path: "db/other", Field: "password"},
		}, ExecutionKey: executionKey(t),
	})
	if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("one of two: %v", err)
	}
	found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: "inject", Limit: 2})
	if err != nil {
		t.Fatal(err)
	}
	if d := found.GetRecords(); d[0].GetDecision() != "denied" || d[0].GetResource() != "ml/db/other" ||
		d[1].GetDecision() != "failed" || d[1].GetResource() != "ml/db/main" {
		t.Errorf("%v", d)
	}

	for text, where := range map[string]string{
		"permit(principal, action, resource)": "line 1",
		`permit(principal == Hizo::Workload::"ml/Train", action == Hizo::Action::"inject", resource);`:        "upper-case",
		"permit(principal, action == Hizo::Action::\"inject\", resource)\nwhen { context.color == \"red\" };": "color",
	} {
		if _, err := p.PutPolicy(ctx, &hizov1.PutPolicyRequest{
			Name: "bad", Text: text,
		}); apitest.Reason(err) != hizov1.ReasonInvalid || !strings.Contains(err.Error(), where) {
			t.Errorf("%s: %v, want something of %q", text, err, where)
		}
	}
	list, err := p.ListPolicies(ctx, &hizov1.ListPoliciesRequest{})
	if err != nil {
		t.Fatal(err)
	}
	shipped := 0
	for _, one := range list.GetPolicies() {
		if one.GetShipped() {
			shipped++
		}
	}
	if shipped < 10 || len(list.GetPolicies()) != shipped+1 {
		t.Errorf("%d policies, %d shipped", len(list.GetPolicies()), shipped)
	}
	if one, err := p.GetPolicy(ctx, &hizov1.GetPolicyRequest{
		Name: "shipped/only-security-engineers-reveal",
	}); err != nil || !one.GetShipped() || one.GetText() == "" {
		t.Errorf("a shipped policy: %v, %v", one, err)
	}
	if _, err := p.DeletePolicy(ctx, &hizov1.DeletePolicyRequest{
		Name: "shipped/only-security-engineers-reveal",
	}); apitest.Reason(err) != hizov1.ReasonInvalid {
		t.Errorf("a shipped policy goes: %v", err)
	}
	if _, err := p.DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "train"}); err != nil {
		t.Fatal(err)
	}
	if got := inject("db/main"); got != hizov1.ReasonPermissionDenied {
		t.Errorf("after the policy went: %q", got)
	}
	if _, err := p.GetPolicy(ctx,
		&hizov1.GetPolicyRequest{Name: "train"}); apitest.Reason(err) != hizov1.ReasonNotFound {
		t.Errorf("the policy afterwards: %v", err)
	}
}

// A later release may reject a policy that an earlier one has stored. Secrets are then out of reach,
// because the policy may forbid something, but administrators can still repair it.
func TestPolicyThatDoesNotCompileCanBeRepaired(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	ctx, bob := t.Context(), c.User("bob")
	c.Vault("ml")
	c.Put("ml", "db", "password", "x")
	reveal := func() error {
		return errorOf(c.Engineer.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "db", Reason: "test"}))
	}
	if err := reveal(); err != nil {
		t.Fatal(err)
	}
	node := c.Leader()
	state, _ := node.Store().Cluster()
	for _, n := range []string{"a", "b"} {
		p := fsm.Policy{Name: n, Text: "forbid", By: "user/bob"}
		p.MAC = must(must(node.Keyring()).MAC(state.MACGeneration, p.MACDomain(), p.MACBody()))
		must(node.Term().Propose(ctx, &fsm.PolicyPut{Policy: p}, fsm.Audit{Action: "policy.put", Decision: fsm.Allowed}))
	}
	if err := reveal(); err == nil || !strings.Contains(err.Error(), "policy a does not compile") {
		t.Errorf("reveal: %v", err)
	}
	remove := &hizov1.DeletePolicyRequest{Name: "b"}
	if _, err := bob.Policies().DeletePolicy(ctx, remove); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a user without a role deletes it: %v", err)
	}
	if _, err := c.Engineer.Identities().RevokeGrant(ctx, &hizov1.RevokeGrantRequest{
		User: "bob", Grant: "policy/a",
	}); apitest.Reason(err) != hizov1.ReasonConflict {
		t.Errorf("revoked with what it may forbid: %v", err)
	}
	if _, err := c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "a", Text: `forbid (principal == Hizo::User::"bob", action, resource);`,
	}); err != nil {
		t.Fatalf("replace one of two: %v", err)
	}
	if err := reveal(); err == nil {
		t.Error("revealed although b does not compile")
	}
	if err := errors.Join(errorOf(c.Engineer.Policies().DeletePolicy(ctx, remove)), reveal()); err != nil {
		t.Error(err)
	}
}
