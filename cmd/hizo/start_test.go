package main

import (
	"os/exec"
	"regexp"
	"strconv"
	"testing"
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
	if namedCommand([]string{"run", "-h", "--", "psql"}) != nil {
		t.Error("a request for help got the reduced grammar")
	}
}
