package api_test

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

// The next change erases a setting from the state, so the audit log must have it.
func TestChangesAreAuditedWithTheirContent(t *testing.T) {
	t.Parallel()
	c, ctx := &ci{Cluster: startRotating(t, 1), Issuer: issuertest.New(t), t: t}, t.Context()
	c.workload("ml/train")
	c.issuer(&hizov1.Issuer{Name: "ci", Url: c.URL, Keys: c.JWKS(), Audiences: []string{"lab"}, Once: true})
	c.bind(&hizov1.Binding{
		Name: "ml/main", Issuer: "ci", Workload: "ml/train", Match: match("repository", "org/model"),
		Condition: `context.claims.hasTag("ref")`,
	})
	must(c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "all", Text: `permit (principal, action == Hizo::Action::"inject", resource);`,
	}))
	must(c.Engineer.Keys().SetKeySchedule(ctx, &hizov1.SetKeyScheduleRequest{Subject: "root"}))
	must(c.Engineer.Secrets().Destroy(ctx, &hizov1.ChangeVersionsRequest{Vault: "ml", Path: "key", Versions: []uint32{1}}))
	for action, want := range map[string]string{
		"issuer.put":    `audiences ["lab"], algorithms [RS256 ES256], max age 25h0m0s, once true`,
		"binding.put":   `if "repository"="org/model" and "context.claims.hasTag(\"ref\")", for 1h0m0s`,
		"policy.put":    `"permit (principal, action == Hizo::Action::\"inject\", resource);"`,
		"keys.schedule": "no schedule",
		"rotation.set":  "every 24h0m0s, grace 0s",
		"destroy":       "versions [1]",
	} {
		found := must(c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: action, Limit: 1}))
		if got := found.GetRecords()[0].GetDetail(); !strings.Contains(got, want) {
			t.Errorf("%s is audited as %s, which lacks %s", action, got, want)
		}
	}
}
