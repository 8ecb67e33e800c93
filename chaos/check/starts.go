package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/cluster/audit"
)

// Sweep is the name of a test workload, and of its login binding and pipeline. While this
// workload's jobs are starting, an administrator deletes the binding and permanently removes
// pipeline variables.
const Sweep = "sweep"

// Starts checks job starts against the order of calls that clients observed:
//   - A job must fail to start once the deletion of its login binding was acknowledged.
//   - A job must not receive a variable once that variable's removal was acknowledged.
//   - A one-time credential must start at most one job.
//
// Starts also returns the number of starts whose credential was rejected.
func Starts(events []history.Event) (refused int, violations []string) {
	ended := map[string]history.Event{} // acknowledged changes, by binding or variable
	for _, e := range events {
		if (e.Kind == history.Unbind || e.Kind == history.Unset) && e.Outcome == history.OK {
			ended[e.Token] = e
		}
	}
	served := map[string]int{} // maps a one-time credential to the ID of the call that used it
	for _, e := range events {
		if e.Kind != history.Start {
			continue
		}
		if e.Outcome != history.OK {
			if e.Reason == "UNAUTHENTICATED" || e.Reason == "USED" {
				refused++
			}
			continue
		}
		if end, ok := ended[e.Token]; ok && e.Call > end.Return {
			violations = append(violations, fmt.Sprintf(
				"start: call %d began %v after the deletion of its binding was acknowledged, and succeeded",
				e.ID, e.Call-end.Return))
		}
		for _, v := range e.Values {
			if end, ok := ended[v.Name]; ok && e.Call > end.Return {
				violations = append(violations, fmt.Sprintf(
					"start: call %d began %v after the removal of the variable %s was acknowledged, and got it",
					e.ID, e.Call-end.Return, v.Name))
			}
		}
		if other, used := served[e.Token]; used && e.OneTime {
			violations = append(violations, fmt.Sprintf(
				"start: the one-time credential %s served calls %d and %d", e.Token, other, e.ID))
		}
		served[e.Token] = e.ID
	}
	return refused, violations
}

// startReads returns the events, with each job start replaced by one Inject event per delivered
// value.
func startReads(events []history.Event) (out []history.Event) {
	for _, e := range events {
		if e.Kind != history.Start {
			out = append(out, e)
		}
		for _, v := range e.Values {
			e.Kind, e.Key, e.Version, e.Value = history.Inject, v.Key, v.Version, v.Value
			out = append(out, e)
		}
	}
	return out
}

// expand parses a Merkle tree leaf of the audit log, and returns one record per action in the leaf.
// It returns nil if the leaf is malformed.
func expand(leaf []byte) []audit.Record {
	r, err := audit.ParseLeaf(leaf)
	if err != nil {
		return nil
	}
	return r.Expand()
}

// variableOf returns the name of the injected variable in an audit record, or "" if there is none.
func variableOf(r audit.Record) string {
	_, name, _ := strings.Cut(r.Detail, " for the variable ")
	name, _, _ = strings.Cut(name, ";")
	return name
}

// checkStartRecord checks that the audit record of a job start lists the job's login and exactly
// the values that the job received.
func checkStartRecord(leaf []byte, e history.Event) (violations []string) {
	parts := expand(leaf)
	if len(parts) != 1+len(e.Values) || parts[0].Action != "login" || parts[0].Principal != e.Principal ||
		!done(parts[0]) {
		return []string{fmt.Sprintf("audit: call %d started a job of %s with %d values, but record %d does not say so",
			e.ID, e.Principal, len(e.Values), e.Audit)}
	}
	for _, v := range e.Values {
		if v.Audit != e.Audit || !slices.ContainsFunc(parts[1:], func(r audit.Record) bool {
			return r.Action == "inject" && r.Resource == v.Key && r.Version == v.Version && variableOf(r) == v.Name &&
				done(r)
		}) {
			violations = append(violations, fmt.Sprintf(
				"audit: call %d released version %d of %s as %s by record %d, but the start's record %d lacks it",
				e.ID, v.Version, v.Key, v.Name, v.Audit, e.Audit))
		}
	}
	return violations
}

// checkSweeps checks the job starts of the Sweep workload against the exact order of the audit log.
// This also catches a start that was authorized before its access was revoked, but committed
// afterwards.
func checkSweeps(leaves [][]byte, events []history.Event) (violations []string) {
	bound, removed, deletions := false, map[string]bool{}, 0
	for seq, leaf := range leaves {
		for _, r := range expand(leaf) {
			binding := strings.HasSuffix(r.Resource, "/"+Sweep) && !strings.HasSuffix(r.Detail, "duplicate")
			job := strings.HasSuffix(r.Principal, "/"+Sweep)
			switch {
			case !done(r):
			case binding && r.Action == "binding.put":
				bound = true
			case binding && r.Action == "binding.delete":
				bound = false
				deletions++
			case r.Action == "pipeline.grant":
				if name, _, ok := strings.Cut(strings.TrimPrefix(r.Detail, "variable "), " is removed"); ok {
					removed[name] = true
				}
			case job && r.Action == "login" && !bound:
				violations = append(violations,
					fmt.Sprintf("start: record %d starts a job after the deletion of its binding", seq))
			case job && removed[variableOf(r)]:
				violations = append(violations,
					fmt.Sprintf("start: record %d has a value after the removal of the variable %s", seq, variableOf(r)))
			}
		}
	}
	// Make sure that the loop above recognized every acknowledged change. It matches on record
	// text, so it would pass vacuously if that text changed.
	for _, e := range events {
		if e.Kind == history.Unbind && e.Outcome == history.OK {
			deletions--
		}
		if e.Outcome == history.OK && (e.Kind == history.Unbind && deletions < 0 ||
			e.Kind == history.Unset && !removed[e.Token]) {
			violations = append(violations, fmt.Sprintf("audit: call %d (%s %s) has no record", e.ID, e.Kind, e.Token))
		}
	}
	return violations
}
