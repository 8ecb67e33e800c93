package rotate

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

const (
	// gapLimit is how long the Apply or Verify step may keep failing before the rotation is
	// aborted. The limit applies only to accounts that have one password at a time. Clients of such
	// an account may be unable to log in until the cluster publishes the new password.
	gapLimit = 10 * time.Second
	// verifyTries is how many times a login is tried before a permanent error is accepted as final.
	verifyTries = 3
	// If a rotation is aborted because of gapLimit, it is started again after reattemptDelay, and
	// the delay doubles each time. This happens at most maxReattempts times in a row, because each
	// try may prevent jobs from logging in again.
	reattemptDelay = 5 * time.Minute
	maxReattempts  = 3
	// triesBeforeProbing is how many times the rollback of a password change may fail before the
	// engine reduces its retry rate. From then on, the engine mostly just probes whether the
	// servers are reachable (target.Prober). This applies only to accounts that have one password
	// at a time.
	triesBeforeProbing = 60
	probeTimeout       = 3 * time.Second
	// abandonBackoff is the maximum backoff while an attempt is being aborted and a target server
	// is reachable. unreachableBackoff is the maximum while no target server is reachable.
	abandonBackoff     = 30 * time.Second
	unreachableBackoff = 5 * time.Minute
)

// failure is an error from the target server, or from reading the secret values that a step needs.
// Unlike errors of the cluster itself, a failure is recorded in the replicated state.
type failure struct {
	message   string
	permanent bool // the error wraps target.ErrPermanent
	rejected  bool // the error wraps target.ErrRejected
	unchanged bool // the error wraps target.ErrUnchanged
	fenced    bool // the rollback (Target.Fence) succeeded, but the login check after it failed
}

func (f *failure) Error() string { return f.message }

// failureOf converts an error to a failure whose message contains no secret. Only the text of a
// target.Error is safe to keep.
func failureOf(err error) *failure {
	f := &failure{
		permanent: errors.Is(err, target.ErrPermanent), rejected: errors.Is(err, target.ErrRejected),
		unchanged: errors.Is(err, target.ErrUnchanged),
	}
	known, ok := errors.AsType[*target.Error](err)
	switch {
	case ok:
		f.message = known.Error()
	case errors.Is(err, context.DeadlineExceeded):
		f.message = "the target did not respond in time"
	default:
		f.message = "the target failed; its error is hidden because it could contain a secret"
	}
	return f
}

func permanent(err error) bool {
	f, ok := errors.AsType[*failure](err)
	return ok && f.permanent
}

// holdsOneValue reports whether the target account has only one password at a time, so that setting
// the new one invalidates the old one.
func (e *Engine) holdsOneValue(r *fsm.Rotation) bool {
	s, ok := e.cfg.Targets[r.Target].(target.SingleValued)
	return ok && s.HoldsOneValue(r.Options.Map())
}

// HoldsOneValue reports whether the account that r rotates has only one password at a time. It
// derives this from the target and options of r. Callers store the result in r.OneValue.
func (e *Engine) HoldsOneValue(r fsm.Rotation) bool { return e.holdsOneValue(&r) }

// inGap reports whether clients may currently be unable to log in. That is the case when the
// account has only one password at a time, and the server may already have the new password while
// clients still receive the old one.
func (e *Engine) inGap(r *fsm.Rotation) bool { return r.Attempt.Pending() && e.holdsOneValue(r) }

// recordFailure commits a step's failure to the replicated state, together with either the retry
// time or the decision to abort the attempt.
func (t *runner) recordFailure(ctx context.Context, r *fsm.Rotation, f *failure) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	from := r.Attempt.State
	body := fsm.RotationFail{
		Vault: r.Vault, Path: r.Path, ID: r.Attempt.ID, From: from, Message: failureText(r, f),
		RetryAt: t.Now().Add(t.backoff(r, f)).UnixMilli(),
	}
	body.Abandon, body.NextRun = t.shouldAbandon(r, f)
	t.log.Warn("a step of a rotation failed", "secret", r.Vault+"/"+r.Path, "step", stepAfter[from], "tries", r.Tries+1,
		"abandon", body.Abandon, "error", f.message)
	if err := t.record(ctx, r, ActionFail, stepAfter[from], &body); err != nil {
		return err
	}
	if body.Abandon && f.unchanged && from == fsm.RotationStaged {
		ending := *r
		ending.Attempt.State = fsm.RotationAbandoning
		return t.advance(ctx, &ending, fsm.RotationAbandoned)
	}
	return nil
}

// failureText returns the text that is stored for a failure.
func failureText(r *fsm.Rotation, f *failure) string {
	const then = "; while abandoning: "
	text := f.message
	switch state := r.Attempt.State; {
	case state == fsm.RotationAbandoning && r.Failure != "":
		reason, _, _ := strings.Cut(r.Failure, then)
		text = truncate(reason, fsm.MaxRotationText/2) + then + text
	case state == fsm.RotationIdle && f.rejected && f.permanent && !r.Reset && !strings.Contains(text, "--reset"):
		text += "; store the right value with `hizo secret put`, or set a new one with `hizo rotation run --reset`"
	}
	return truncate(text, fsm.MaxRotationText)
}

func truncate(text string, size int) string {
	return strings.ToValidUTF8(text[:min(len(text), size)], "")
}

// shouldAbandon reports whether the failure f should abort the rotation in progress. The `nextRun`
// result is the cluster time at which to rotate again, or 0 to keep the scheduled time.
func (t *runner) shouldAbandon(r *fsm.Rotation, f *failure) (yes bool, nextRun int64) {
	state, lasts := r.Attempt.State, t.Now().Sub(time.UnixMilli(r.Attempt.Since))
	switch {
	case state == fsm.RotationIdle && f.permanent:
		next, err := t.nextRun(r)
		if err != nil {
			next = t.Now().Add(t.cfg.BackoffMax).UnixMilli()
		}
		return true, next
	case state != fsm.RotationStaged && state != fsm.RotationApplied:
		return false, 0
	case state == fsm.RotationStaged && (f.permanent || f.unchanged):
		return f.permanent, 0
	case t.holdsOneValue(r) && lasts >= gapLimit:
		return true, t.nextAttemptTime(r)
	// The server rejected the new value. Keep retrying for a long time, because a standby server
	// may just not have received the value yet.
	case f.rejected:
		return f.permanent && !t.holdsOneValue(r) && lasts >= 4*t.cfg.BackoffMax, 0
	}
	return f.permanent && r.Tries+1 >= verifyTries, 0
}

// nextAttemptTime returns the cluster time at which to retry a rotation that was aborted because of
// gapLimit. It returns 0 if the retry should wait for the regular schedule.
func (t *runner) nextAttemptTime(r *fsm.Rotation) int64 {
	failed := 0
	for _, h := range slices.Backward(t.Store().RotationHistory(r.Vault, r.Path)) {
		if h.State == fsm.RotationRetired {
			break
		}
		if h.Version != 0 {
			failed++
		}
	}
	if failed >= maxReattempts {
		return 0
	}
	spec := schedule.Spec{Every: reattemptDelay << failed}
	if r.Window != "" {
		spec.Zone, spec.Window = r.Zone, r.Window
	}
	s, err := schedule.Parse(spec)
	if err != nil {
		return 0
	}
	if next, ok := s.Next(t.Now()); ok && next.UnixMilli() < r.NextRun {
		return next.UnixMilli()
	}
	return 0
}

// backoff returns the delay before the next retry. The delay grows exponentially, but stays short
// while jobs may be unable to log in. Half of the delay is random, so that rotations that failed
// together do not retry together.
func (t *runner) backoff(r *fsm.Rotation, f *failure) time.Duration {
	d := t.cfg.BackoffMax
	switch {
	case t.inGap(r) && !f.unchanged && !f.fenced:
		d = min(d, 2*time.Second)
	case r.Attempt.State == fsm.RotationAbandoning:
		d = min(d, abandonBackoff)
	}
	if r.Tries < 30 {
		d = min(d, t.cfg.BackoffMin<<r.Tries)
	}
	return d/2 + rand.N(d/2+1)
}

// shouldSkipRetry reports whether to skip the next retry of a failed rollback. A retry is skipped
// if no unreachable target server has come back, so that a long outage does not flood the audit
// log. An occasional retry still runs, in case the problem was fixed in another way.
func (t *runner) shouldSkipRetry(ctx context.Context, e *entry) bool {
	r := &e.r
	to, ok := t.cfg.Targets[r.Target].(target.Prober)
	asked := r.RetryAt == 0 // a user requested the retry with `hizo rotation run`
	if !ok || asked || r.Attempt.State != fsm.RotationAbandoning || !t.holdsOneValue(r) ||
		r.Tries < triesBeforeProbing || t.VerifyMAC(r, r.MAC) != nil {
		e.reachable = 0
		return false
	}
	allowed, _ := t.Allowlist(r.Vault) // the next retry reports the error
	ctx, cancel := context.WithTimeout(outbound.WithAllowlist(ctx, allowed), probeTimeout)
	defer cancel()
	before, pause := e.reachable, abandonBackoff
	e.reachable = 0
	_ = target.Call(ctx, r.Target, e.key, func(ctx context.Context) error {
		e.reachable = to.CountReachable(ctx, r.Options.Map())
		return nil
	})
	if e.reachable == 0 {
		pause = unreachableBackoff
	}
	return e.reachable <= before && t.Now().Sub(time.UnixMilli(r.FailedAt)) < pause
}

// abandon aborts a rotation whose new value the target server does not accept. It rolls the change
// back. It then checks whether the server accepts the old or the new value, so that a working value
// is never discarded.
func (t *runner) abandon(ctx context.Context, r *fsm.Rotation) error {
	if err := t.call(ctx, r, "fence", target.Target.Fence); err != nil {
		// The rollback (Target.Fence) failed. If the error is permanent and the server accepts only
		// the old value, there is nothing to roll back, so the rotation can end anyway. The new
		// value stays stored as a precaution.
		if permanent(err) && (r.Attempt.Old == 0 || t.verifyOldValue(ctx, r) == nil) &&
			permanent(t.verifyNewValue(ctx, r)) {
			return t.advance(ctx, r, fsm.RotationDropped)
		}
		return err
	}
	t.hook("called abandon")
	to, err := t.stateAfterFence(ctx, r)
	if f, ok := errors.AsType[*failure](err); ok {
		f.fenced = true
	}
	if err != nil {
		return err
	}
	return t.advance(ctx, r, to)
}

// stateAfterFence returns the rotation's next state after a rollback (Target.Fence). The state
// depends on whether the server now accepts the old or the new value.
func (t *runner) stateAfterFence(ctx context.Context, r *fsm.Rotation) (fsm.RotationState, error) {
	var old error
	if r.Attempt.Old != 0 {
		if old = t.verifyOldValue(ctx, r); !permanent(old) {
			return fsm.RotationAbandoned, old
		}
	}
	if err := t.verifyNewValue(ctx, r); !permanent(err) {
		return fsm.RotationVerified, err
	}
	if old != nil && r.Tries+1 < verifyTries {
		return 0, old // the rollback may not have replicated to a standby yet
	}
	return fsm.RotationDropped, nil
}

func (t *runner) verifyOldValue(ctx context.Context, r *fsm.Rotation) error {
	return t.call(ctx, r, "verify the current value", verifyOld)
}

func (t *runner) verifyNewValue(ctx context.Context, r *fsm.Rotation) error {
	return t.call(ctx, r, "verify the new value", target.Target.Verify)
}

func verifyOld(to target.Target, ctx context.Context, a target.Attempt) error {
	a.New = a.Old
	return to.Verify(ctx, a)
}
