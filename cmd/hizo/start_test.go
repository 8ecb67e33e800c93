package main

import (
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Every job starts hizo, so its packages must do little work before main. The test counts
// allocations, which unlike time do not depend on the machine.
func TestPackagesInitializeCheaply(t *testing.T) {
	const limit = 200
	cmd := exec.Command("hizo", "version")
	cmd.Env = []string{"GODEBUG=inittrace=1"}
	trace, err := cmd.CombinedOutput()
	packages := regexp.MustCompile(`init (github.com/hizo/\S+) .* (\d+) allocs`).FindAllSubmatch(trace, -1)
	if err != nil || len(packages) == 0 {
		t.Fatalf("no trace: %v\n%s", err, trace)
	}
	for _, p := range packages {
		if n, _ := strconv.Atoi(string(p[2])); n > limit {
			t.Errorf("%s allocates %d times at startup, and the limit is %d: use lazyregexp or sync.OnceValue",
				p[1], n, limit)
		}
	}
}

func TestJobArgumentsDoNotBuildTheWholeGrammar(t *testing.T) {
	if namedCommand([]string{"run", "--", "psql", "-h", "db", "--help"}) == nil {
		t.Error("the job's flags were taken as a request for help")
	}
	for _, help := range []string{"-h", "-hh", "--help", "--help=true"} {
		if namedCommand([]string{"run", help, "--", "psql"}) != nil {
			t.Errorf("%s got the reduced grammar", help)
		}
	}
}

// A flag that is missing from the reduced grammar would silently lose its default value.
func TestReducedGrammarHasTheFlagsOfEachCommand(t *testing.T) {
	full, err := newParser(&grammar{})
	if err != nil {
		t.Fatal(err)
	}
	words := func(n *kong.Node) (words []string) {
		for ; n.Parent != nil; n = n.Parent {
			words = slices.Insert(words, 0, n.Name)
		}
		return words
	}
	describe := func(n *kong.Node) (names []string) {
		for _, flag := range slices.Concat(n.AllFlags(false)...) {
			names = append(names, "--"+flag.Name+"="+flag.Default)
		}
		for _, arg := range n.Positional {
			names = append(names, arg.Name)
		}
		return names
	}
	for _, want := range full.Model.Leaves(true) {
		args := words(want)
		options := namedCommand(args)
		reduced, err := newParser(&struct {
			cli.Globals `group:"globals"`
		}{}, options...)
		if err != nil {
			t.Fatalf("%s: %v", args, err)
		}
		leaves := reduced.Model.Leaves(true)
		i := slices.IndexFunc(leaves, func(n *kong.Node) bool { return slices.Equal(words(n), args) })
		if i < 0 || !slices.Equal(describe(leaves[i]), describe(want)) {
			t.Errorf("%s: the reduced grammar lacks the command, or some of %s", args, describe(want))
		}
		if strings.Join(args, " ") == "secret get" && len(leaves) != 1 {
			t.Errorf("%s: the reduced grammar has %d commands", args, len(leaves))
		}
	}
}
