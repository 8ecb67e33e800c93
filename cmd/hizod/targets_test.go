package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// Every target describes exactly the options and choices that it accepts, so that the forms of the
// web UI are complete.
func TestTargetsDescribeTheirOptions(t *testing.T) {
	targets, err := rotationTargets(config.Rotation{}, new(cluster.Directory))
	if err != nil {
		t.Fatal(err)
	}
	var docs []byte
	for _, page := range []string{"reference/rotation-targets.md", "guides/rotate-api-keys.md"} {
		text, err := os.ReadFile("../../docs/" + page)
		if err != nil {
			t.Fatal(err)
		}
		docs = append(docs, text...)
	}
	for kind, to := range targets {
		describer, ok := to.(target.Describer)
		if !ok || describer.Describe().Title == "" {
			t.Errorf("%s has no description", kind)
			continue
		}
		// listed returns the names that follow a phrase in the error for an invalid option.
		listed := func(option, phrase string) []string {
			options := map[string]string{option: "?"}
			if kind == "http-key" {
				options["description"] = "jupyterhub" // without it, no other option is read
			}
			if err := to.Check(options); err != nil {
				if _, rest, found := strings.Cut(err.Error(), phrase); found {
					list, _, _ := strings.Cut(rest, ";")
					return slices.Sorted(strings.SplitSeq(list, ", "))
				}
			}
			return nil
		}
		var names []string
		if kind == "generated" {
			names = []string{target.OptionAdmin} // accepted, but not used
		}
		for _, o := range describer.Describe().Options {
			names = append(names, o.Name)
			var values []string
			for _, c := range o.Choices {
				if c.Value != "" {
					values = append(values, c.Value)
				}
			}
			if o.Name == "actions" { // a list of choices, which is described as text
				values = strings.Split(o.Default, ",")
			}
			slices.Sort(values)
			if want := listed(o.Name, "option "+o.Name+`: "?" is none of `); !slices.Equal(values, want) {
				t.Errorf("%s describes the choices of %s as %q, and accepts %q", kind, o.Name, values, want)
			}
			number := listed(o.Name, `"?" is not a number`) != nil
			if number != (o.Type == target.TypeNumber) || o.Label == "" {
				t.Errorf("%s: option %s has the type %q and the label %q", kind, o.Name, o.Type, o.Label)
			}
			if !strings.Contains(string(docs), o.Name) {
				t.Errorf("%s: the documentation does not mention the option %s", kind, o.Name)
			}
		}
		slices.Sort(names)
		if want := listed("unknown", "known options: "); !slices.Equal(names, want) {
			t.Errorf("%s describes %q, and accepts %q", kind, names, want)
		}
	}
}
