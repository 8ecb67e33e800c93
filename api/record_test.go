package api_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
)

var digests = regexp.MustCompile(` (id|sha256):[0-9a-f]+`)

// If a denied or failed call involves several objects, each object gets its own audit record with
// its own outcome.
func TestDenialsAreAudited(t *testing.T) {
	t.Parallel()
	p := startPipelines(t)
	p.create("train", "train")
	p.mustSet("train", "DB=hizo://ml/db#password", "A", "B")
	ctx := t.Context()
	told := func(principal string, n uint32) (out []string) {
		for _, r := range slices.Backward(p.newest(principal, n)) {
			out = append(out, fmt.Sprintf("%s %s %s %v %s", r.GetAction(), r.GetResource(), r.GetDecision(),
				r.GetPolicies(), digests.ReplaceAllString(r.GetDetail(), "")))
		}
		return out
	}
	expect := func(what string, got, want []string) {
		t.Helper()
		if !slices.EqualFunc(got, want, strings.HasPrefix) {
			t.Errorf("%s:\n%s\nwant\n%s", what, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}

	// One of three values can't be decrypted. The other two must not be recorded as denied.
	a, b := p.encrypt("train", "A", "x"), p.encrypt("train", "A", "of another variable")
	_, err := fetch(ctx, p.train, inject.Request{
		References: []name.Reference{{Resource: name.Resource{Vault: "ml", Path: "db"}, Field: "password"}},
		Encrypted:  []inject.EncryptedVariable{{Name: "A", Text: a}, {Name: "B", Text: b}},
	})
	if apitest.Reason(err) != hizov1.ReasonPermissionDenied ||
		!strings.Contains(err.Error(), "permission denied: workload/ml/train cannot run pipeline ml/train: variable B: ") {
		t.Errorf("a value of another variable: %v", err)
	}
	expect("a value that does not open", told("workload/ml/train", 3), []string{
		"inject ml/db failed [shipped/granted-to-pipeline] field password: rejected together with another",
		"open ml/train failed [shipped/granted-to-pipeline] variable A: rejected together with another",
		"open ml/train denied [] variable B: variable B: ",
	})

	// A request that mixes a reference with encrypted variables is denied. The audit records still
	// name each variable.
	if err := p.set(p.owner, "train", "A",
		"D=hizo://ml/db#password"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("an owner grants: %v", err)
	}
	expect("a grant by an owner", told("user/olga", 2), []string{
		"pipeline.set ml/train failed [shipped/pipeline-owner] variable A is encrypted and comes with the job: rejected together with another",
		"pipeline.grant ml/train denied [shipped/only-security-engineers-grant] variable D is hizo://ml/db#password",
	})

	// The audit record of a failed call describes what was requested.
	if _, err := p.owner.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
		Vault: "ml", Name: "train", Unset: []string{"NONE"},
	}); apitest.Reason(err) != hizov1.ReasonNotFound {
		t.Errorf("a variable that is not there: %v", err)
	}
	expect("a variable that is not there", told("user/olga", 1), []string{
		"pipeline.set ml/train failed [shipped/pipeline-owner] variable NONE is removed: not applied: NOT_FOUND",
	})
}
