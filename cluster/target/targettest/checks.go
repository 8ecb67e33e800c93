package targettest

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
)

// Options tests how a target validates its options. Each key in `cases` is a space-separated list
// of name=value options, which are added to a valid "host" option. Each value is a substring of the
// expected error, or "" if the options are valid.
func Options(t *testing.T, to target.Target, cases map[string]string) {
	t.Helper()
	for pairs, want := range cases {
		config := map[string]string{"host": "db.example"}
		for pair := range strings.FieldsSeq(pairs) {
			k, v, _ := strings.Cut(pair, "=")
			config[k] = v
		}
		err := to.Check(config)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", pairs, err)
		}
		if err != nil {
			if _, err := to.Stage(t.Context(), target.Attempt{Config: config}); err == nil {
				t.Errorf("%s: a value is staged", pairs)
			}
		}
	}
}

// VerifiesCurrent tests a target that calls a user-supplied hook, such as a webhook. Stage and
// DryRun must ask the hook to verify the secret's current value (a.Old). If a.Reset is set, they
// must skip that check. The `valid` argument says whether the hook accepts a.Old.
func VerifiesCurrent(t *testing.T, to target.Target, a target.Attempt, valid bool) {
	t.Helper()
	a.New = nil
	if _, err := to.Stage(t.Context(), a); (err == nil) != valid || errors.Is(err, target.ErrPermanent) == valid {
		t.Errorf("valid %t: %v", valid, err)
	}
	found := to.(target.DryRunner).DryRun(t.Context(), a).Findings
	if (found[0].Result == target.Failed) == valid || found[1].Result != target.Unchecked {
		t.Errorf("valid %t: %v", valid, found)
	}
	a.Reset = true
	if _, err := to.Stage(t.Context(), a); err != nil {
		t.Errorf("reset: %v", err)
	}
}

// DryRunAndStage runs the target's DryRun and then its Stage. If the `rejection` argument is not
// empty, both must fail with a message that contains it.
func DryRunAndStage(t *testing.T, to target.Target, a *target.Attempt, rejection string) (err error) {
	t.Helper()
	a.New = nil
	found := to.(target.DryRunner).DryRun(t.Context(), *a).Findings
	if slices.ContainsFunc(found, func(f target.Finding) bool {
		return f.Result == target.Failed && strings.Contains(f.Text, rejection)
	}) != (rejection != "") {
		t.Errorf("the dry run found %v, want the rejection %q", found, rejection)
	}
	a.New, err = to.Stage(t.Context(), *a)
	if (err != nil) != (rejection != "") || err != nil && !strings.Contains(err.Error(), rejection) {
		t.Fatalf("stage: %v, want the rejection %q", err, rejection)
	}
	return err
}

// Finish runs the remaining steps of a rotation after Stage: Apply, Verify and Retire.
func Finish(t *testing.T, to target.Target, a target.Attempt) {
	t.Helper()
	if err := errors.Join(to.Apply(t.Context(), a), to.Verify(t.Context(), a), to.Retire(t.Context(), a)); err != nil {
		t.Fatal(err)
	}
}
