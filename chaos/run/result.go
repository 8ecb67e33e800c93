package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// result is the result of one chaos run.
type result struct {
	seed       uint64
	topology   topology
	checked    counts         // how much the checkers have seen
	set, took  map[string]int // how often each fault was injected, and how often it had an effect
	effects    map[string]int // number of effects, by fault and kind of effect
	recovered  float64        // seconds until all nodes had recovered
	violations []string
}

// counts maps a plural noun to a number.
type counts map[string]int

func (c counts) add(more map[string]int) {
	for what, n := range more {
		c[what] += n
	}
}

func (c counts) String() string {
	var parts []string
	for _, what := range slices.Sorted(maps.Keys(c)) {
		parts = append(parts, fmt.Sprint(c[what], " ", what))
	}
	return strings.Join(parts, ", ")
}

func (r *result) report(violations ...string) { r.violations = append(r.violations, violations...) }

// check reports err, if it is not nil, as a violation that begins with the given text.
func (r *result) check(text string, err error) {
	if err != nil {
		r.report(text + ": " + err.Error())
	}
}

// count returns a function that takes the results of a checker: the number of things that it has
// seen, and its violations.
func (r *result) count(what string) func(int, []string) {
	return func(n int, violations []string) {
		r.checked[what] += n
		r.report(violations...)
	}
}

func (r *result) line() string {
	verdict := "no violation"
	if len(r.violations) > 0 {
		verdict = fmt.Sprintf("%d VIOLATIONS", len(r.violations))
	}
	var faults []string
	for _, name := range slices.Sorted(maps.Keys(r.set)) {
		faults = append(faults, fmt.Sprintf("%s %d/%d", name, r.took[name], r.set[name]))
	}
	return fmt.Sprintf("seed %d (%s): %s; %s; recovered after %.1f s; faults that took effect: %s",
		r.seed, r.topology, verdict, r.checked, r.recovered, strings.Join(faults, " "))
}

// printTotals adds up several runs. It marks faults that never had an effect, because they tested
// nothing.
func printTotals(results []*result) {
	if len(results) < 2 {
		return
	}
	topologies, checked, set, took, effects := counts{}, counts{}, counts{}, counts{}, counts{}
	var recovered []float64
	violated := 0
	for _, r := range results {
		topologies["with ("+r.topology.String()+")"]++
		checked.add(r.checked)
		set.add(r.set)
		took.add(r.took)
		effects.add(r.effects)
		recovered = append(recovered, r.recovered)
		violated += min(len(r.violations), 1)
	}
	slices.Sort(recovered)
	fmt.Printf("%d seeds, %d with violations: %s.\n%s.\n", len(results), violated, topologies, checked)
	fmt.Printf("Recovered after %.1f s (median), %.1f s at most. Faults injected, and how often they took effect:\n",
		recovered[len(recovered)/2], slices.Max(recovered))
	for _, name := range slices.Sorted(maps.Keys(set)) {
		note := ""
		if took[name] == 0 {
			note = "  NEVER TOOK EFFECT"
		}
		fmt.Printf("  %-22s %4d  %4d%s\n", name, set[name], took[name], note)
	}
	for _, what := range slices.Sorted(maps.Keys(effects)) {
		fmt.Printf("    %s: %d\n", what, effects[what])
	}
}
