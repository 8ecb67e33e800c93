package api_test

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
)

// A misleading policy, which would not have the effect that it appears to have, is either rejected
// or stored with a warning. The error or warning names the command to use instead. Other policies
// get no warning.
func TestPolicyWithoutItsApparentEffect(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	c.User("sam", "SecurityEngineer")
	c.User("pia", "PipelineOwner")
	c.User("bob")
	c.Workload("a/job", "")
	c.Workload("a/writer", "")
	c.Workload("b/job", "")
	c.Grant("Writer", "workload/a/writer", "a")
	c.Put("b", "shared", "k", "v")
	c.Share("b/shared", "a")
	expand := strings.NewReplacer("U:", "Hizo::User::", "W:", "Hizo::Workload::", "R:", "Hizo::Role::",
		"A:", "Hizo::Action::", "V:", "Hizo::Vault::", "S:", "Hizo::Secret::", "L:", "Hizo::LeaseRole::")
	for text, want := range map[string]string{
		`forbid (principal == U:"sam", action, resource in V:"b");`:                               "hizo role grant ROLE sam --vault",
		`forbid (principal == U:"pia", action, resource in V:"b");`:                               "hizo vault delegate",
		`forbid (principal in R:"PipelineOwner", action, resource in V:"b");`:                     "hizo vault delegate",
		`forbid (principal == U:"sam", action == A:"reveal", resource in V:"b");`:                 "can create a workload",
		`forbid (principal == U:"smu", action == A:"reveal", resource);`:                          "hizo user create smu",
		`forbid (principal, action == A:"inject", resource in V:"c");`:                            "hizo vault create c",
		`forbid (principal, action == A:"pipeline.delete", resource);`:                            "hizo role revoke",
		`forbid (principal, action, resource) when { action == A:"pipeline.delete" };`:            "hizo role revoke",
		`permit (principal == U:"bob", action, resource in V:"a");`:                               "hizo role grant",
		`permit (principal == U:"bob", action == A:"put", resource);`:                             "hizo role grant Writer",
		`permit (principal == U:"bob", action == A:"reveal", resource);`:                          "hizo role grant SecurityEngineer",
		`permit (principal == U:"bob", action == A:"connect", resource);`:                         "hizo pipeline allow",
		`permit (principal == U:"bob", action == A:"list", resource == V:"a");`:                   "hizo role grant PipelineOwner user/bob --vault a",
		`permit (principal in R:"Operator", action == A:"list", resource);`:                       "hizo role grant PipelineOwner",
		`permit (principal is Hizo::User, action == A:"list", resource);`:                         "hizo role grant PipelineOwner",
		`permit (principal == W:"a/job", action == A:"delete", resource);`:                        "hizo role grant Writer workload/a/job --vault a",
		`permit (principal == W:"b/job", action == A:"inject", resource in V:"a");`:               "hizo vault share add hizo://a --with b",
		`permit (principal in V:"a", action == A:"inject", resource == S:"b/db");`:                "hizo vault share add hizo://b/db --with a",
		`permit (principal in V:"a", action == A:"lease", resource == L:"b/pg");`:                 "hizo vault share add hizo-lease://b/pg --with a",
		`permit (principal is Hizo::Workload, action == A:"inject", resource in V:"b");`:          "hizo vault share add b",
		`permit (principal == W:"a/job", action == A:"inject", resource);`:                        `resource in Hizo::Vault::"b"`,
		`permit (principal is Hizo::Workload, action == A:"inject", resource);`:                   "only in a workload's own vault",
		`permit (principal in V:"b", action == A:"inject", resource) when { resource in V:"a" };`: `resource in Hizo::Vault::"a"`,

		`permit (principal == W:"a/job", action == A:"inject", resource in V:"a");`:                   "",
		`permit (principal == W:"a/job", action == A:"inject", resource == S:"b/shared");`:            "",
		`permit (principal == W:"a/writer", action in [A:"inject", A:"destroy"], resource in V:"a");`: "",
		`permit (principal == W:"b/job", action == A:"inject", resource);`:                            "",
		`permit (principal in R:"Writer", action == A:"inject", resource);`:                           "",
		`permit (principal == U:"pia", action == A:"list", resource == V:"a");`:                       "",
		`forbid (principal == W:"a/job", action, resource);`:                                          "",
		`forbid (principal, action == A:"reveal", resource in V:"a") unless { context.confirmed };`:   "",
	} {
		p, err := c.Engineer.Policies().PutPolicy(t.Context(), &hizov1.PutPolicyRequest{Name: "p", Text: expand.Replace(text)})
		got := strings.Join(p.GetWarnings(), "\n")
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s\n got %q\nwant %q", text, got, want)
		}
	}
}
