package rotate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

const (
	dryRunTimeout = 20 * time.Second // shorter than the client's request timeout
	maxFindings   = 200
	// gapRecords is the number of Raft log entries that a rotation commits between changing a
	// password on the target server and making the new secret version current.
	gapRecords = 4
)

// requestRunner returns a temporary runner that serves one client request, such as a dry run. It is
// separate from the runner that schedules rotations on the leader.
func (e *Engine) requestRunner(n cluster.Leader) *runner {
	return &runner{Engine: e, Term: cluster.NewTerm(n, 0, time.Now)}
}

// DryRun checks a rotation without changing anything on the target server. The rotation need not be
// stored, but must have a valid MAC. The caller must have authorized the request. Each secret value
// that DryRun reads is audited. Problems that would block the rotation are returned in the report,
// not as an error. An error means that the cluster itself failed.
func (e *Engine) DryRun(ctx context.Context, n cluster.Leader, r fsm.Rotation) (target.Report, error) {
	found, err := e.requestRunner(n).dryRun(ctx, &r)
	add := func(result target.Result, text string) {
		found.Findings = append(found.Findings, target.Finding{Result: result, Text: text})
	}
	if f, ok := errors.AsType[*failure](err); ok {
		add(target.Failed, f.message)
		add(target.Unchecked, "everything else")
	} else if err != nil {
		return found, err
	}
	if r.Attempt.State != fsm.RotationIdle {
		add(target.Warning, fmt.Sprintf(
			"rotation %d is in progress, so the server may differ from what the next one will find", r.Number))
	}
	if e.holdsOneValue(&r) && found.Gap == 0 {
		add(target.Unchecked, "the gap: the account holds one value only, so logins fail briefly in each rotation")
	}
	if e.holdsOneValue(&r) && r.Wait {
		add(target.Warning, "waiting for consumers can't keep the old value: the account holds one value only, "+
			"so a running job can't connect again until it has the new one; use mode=alternating")
	}
	if len(found.Findings) > maxFindings {
		rank := map[target.Result]int{target.Failed: -2, target.Warning: -1, target.Passed: 1}
		slices.SortStableFunc(found.Findings, func(a, b target.Finding) int { return rank[a.Result] - rank[b.Result] })
		found.Findings = found.Findings[:maxFindings]
	}
	for i := range found.Findings {
		found.Findings[i].Text = truncate(found.Findings[i].Text, fsm.MaxRotationText)
		found.Findings[i].Expected = truncate(found.Findings[i].Expected, fsm.MaxRotationText)
	}
	return found, nil
}

func (t *runner) dryRun(ctx context.Context, r *fsm.Rotation) (none target.Report, err error) {
	if err := t.verifyMAC(r); err != nil {
		return none, err
	}
	if err := t.Check(r.Target, r.Options.Map()); err != nil {
		return none, &failure{message: err.Error()}
	}
	head, _ := t.Store().Secret(r.Vault, r.Path)
	if head.Full() {
		return none, errFull()
	}
	next := *r
	next.Attempt, next.Reset = fsm.RotationAttempt{ID: t.attemptID(), Old: head.Current}, false
	began := time.Now()
	a, wipe, err := t.releaseValues(ctx, &next, stepDryRun)
	if err != nil {
		return none, err
	}
	record := time.Since(began)
	if err := t.checkNotAdmin(ctx, r.Target, a); err != nil {
		wipe()
		return none, err
	}
	found := target.Report{Findings: []target.Finding{{
		Result: target.Unchecked, Text: "addresses, privileges and the current value: the target " + r.Target +
			" has no dry run",
	}}}
	err = t.callWithTimeout(ctx, r, "dry-run "+r.Vault+"/"+r.Path, dryRunTimeout, wipe,
		func(ctx context.Context) error {
			if to, ok := t.cfg.Targets[r.Target].(target.DryRunner); ok {
				found = to.DryRun(ctx, a)
			}
			return nil
		})
	if err != nil {
		return none, failureOf(err)
	}
	if found.Gap > 0 {
		found.Gap += gapRecords * record
	}
	return found, nil
}

// Describe returns the descriptions of the targets that have one, keyed by their kind.
func (e *Engine) Describe() map[string]target.Description {
	all := map[string]target.Description{}
	for kind, t := range e.cfg.Targets {
		if d, ok := t.(target.Describer); ok {
			all[kind] = d.Describe()
		}
	}
	return all
}

// Complete fills in default options for a rotation that a user is configuring, and returns the
// options to store. The defaults come from the rotation's target (see target.Completer). The caller
// must have authorized the request. If the options are invalid, the error is a *target.Error.
//
// If the rotation already exists, its stored mode and account options take precedence over the
// defaults. A user who changes only the schedule then does not change the mode by accident.
func (e *Engine) Complete(ctx context.Context, n cluster.Leader, r fsm.Rotation) (map[string]string, error) {
	given := r.Options.Map()
	to, ok := e.cfg.Targets[r.Target].(target.Completer)
	if !ok {
		return given, nil
	}
	t := e.requestRunner(n)
	if old, ok := t.Store().Rotation(r.Vault, r.Path); ok && old.Target == r.Target && t.verifyMAC(&old) == nil {
		if kept := keepMode(given, old.Options.Map()); kept != nil && e.Check(r.Target, kept) == nil {
			return kept, nil
		}
	}
	present, err := t.releaseCurrent(ctx, r.Vault+"/"+r.Path, "for the defaults of its rotation")
	if err != nil {
		return nil, err
	}
	defer envelope.WipeValue(present)
	options, err := to.Complete(given, present)
	if _, worded := errors.AsType[*target.Error](err); err != nil && !worded {
		err = &target.Error{Kind: r.Target, Step: "check", Message: err.Error(), Err: target.ErrPermanent}
	}
	return options, err
}

// keepMode returns a copy of the new options (`given`), with the mode and account options of the
// existing rotation (`stored`) added. It returns nil if the new options already set a mode or
// accounts.
func keepMode(given, stored map[string]string) map[string]string {
	kept := maps.Clone(given)
	for _, name := range []string{"mode", "roles", "users", "accounts"} {
		if given[name] != "" {
			return nil
		}
		if stored[name] != "" {
			kept[name] = stored[name]
		}
	}
	return kept
}
