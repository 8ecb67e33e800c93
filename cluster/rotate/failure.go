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
)

const (
	// gapLimit is how long Apply, and then Verify, may fail at an account that holds one value. Jobs may be refused meanwhile.
	gapLimit = 10 * time.Second
	// verifyTries is how often a login is tried before its permanent error is believed.
	verifyTries = 3
	// An attempt that reached gapLimit is followed by another after againAfter. The pause doubles, againTimes times in a row at most:
	// each attempt may shut jobs out again.
	againAfter = 5 * time.Minute
	againTimes = 3
	// eagerTries is how often the old value of an account with one value is put back in vain,
	// before probes replace most tries.
	eagerTries = 60
	probeLimit = 3 * time.Second
	// giveUpPause is the longest pause while an attempt is given up, and silentPause the one while
	// no server responds to a probe.
	giveUpPause = 30 * time.Second
	silentPause = 5 * time.Minute
)

// failure is an error at the server, or with the values for it. It is recorded, and the step is tried again later. Any other
// error of a step means that the cluster could not be asked; the state then says how far the attempt is.
type failure struct {
	message   string
	permanent bool // target.ErrPermanent
	refused   bool // target.ErrRefused
	unchanged bool // target.ErrUnchanged
	fenced    bool // the attempt is taken back at the server, and only the proof of that has failed
}

func (f *failure) Error() string { return f.message }

// failureOf puts an error into words that hold no value. Only the text of a target.Error is safe.
func failureOf(err error) *failure {
	f := &failure{
		permanent: errors.Is(err, target.ErrPermanent), refused: errors.Is(err, target.ErrRefused), unchanged: errors.Is(err, target.ErrUnchanged),
	}
	known, ok := errors.AsType[*target.Error](err)
	switch {
	case ok:
		f.message = known.Error()
	case errors.Is(err, context.DeadlineExceeded):
		f.message = "the target did not answer in time"
	default:
		f.message = "the target failed, in words that are not shown because they could hold a value"
	}
	return f
}

func permanent(err error) bool {
	f, ok := errors.AsType[*failure](err)
	return ok && f.permanent
}

// holdsOne reports whether the old value ends when the new one is set.
func (e *Engine) holdsOne(r *fsm.Rotation) bool {
	s, ok := e.cfg.Targets[r.Target].(target.Single)
	return ok && s.HoldsOne(r.Options.Map())
}

// inGap reports whether the server may refuse the value that the cluster hands out.
func (e *Engine) inGap(r *fsm.Rotation) bool { return r.Attempt.Pending() && e.holdsOne(r) }

// fail records a failed try, with the time of the next one or with the decision to give up.
func (t *runner) fail(ctx context.Context, r *fsm.Rotation, f *failure) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	from := r.Attempt.State
	body := fsm.RotationFail{
		Vault: r.Vault, Path: r.Path, ID: r.Attempt.ID, From: from, Message: explain(r, f),
		RetryAt: t.Now().Add(t.backoff(r, f)).UnixMilli(),
	}
	body.GiveUp, body.NextRun = t.givesUp(r, f)
	t.log.Warn("a step of a rotation failed", "secret", r.Vault+"/"+r.Path, "step", stepAfter[from], "tries", r.Tries+1,
		"gives_up", body.GiveUp, "error", f.message)
	if err := t.record(ctx, r, ActionFail, stepAfter[from], &body); err != nil {
		return err
	}
	if body.GiveUp && f.unchanged && from == fsm.RotationStaged {
		ending := *r
		ending.Attempt.State = fsm.RotationGivingUp
		return t.advance(ctx, &ending, fsm.RotationGivenUp)
	}
	return nil
}

// explain returns the text that is stored for a failure.
func explain(r *fsm.Rotation, f *failure) string {
	const then = "; while giving up: "
	text := f.message
	switch state := r.Attempt.State; {
	case state == fsm.RotationGivingUp && r.Failure != "":
		reason, _, _ := strings.Cut(r.Failure, then)
		text = clip(reason, fsm.MaxRotationText/2) + then + text
	case state == fsm.RotationIdle && f.refused && f.permanent && !r.Reset && !strings.Contains(text, "--reset"):
		text += "; store the right value with `hizo secret put`, or set a new one with `hizo rotation run --reset`"
	}
	return clip(text, fsm.MaxRotationText)
}

func clip(text string, size int) string { return strings.ToValidUTF8(text[:min(len(text), size)], "") }

// givesUp decides whether a failure ends the attempt. nextRun is the cluster time of the next attempt, or 0 if that stays.
func (t *runner) givesUp(r *fsm.Rotation, f *failure) (yes bool, nextRun int64) {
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
	case t.holdsOne(r) && lasts >= gapLimit:
		return true, t.again(r)
	case f.refused: // a standby may lag, and waiting costs nothing while the old value is valid
		return f.permanent && !t.holdsOne(r) && lasts >= 4*t.cfg.BackoffMax, 0
	}
	return f.permanent && r.Tries+1 >= verifyTries, 0
}

// again returns the cluster time at which an attempt that ran out of time is repeated, or 0 if the schedule decides.
func (t *runner) again(r *fsm.Rotation) int64 {
	failed := 0
	for _, h := range slices.Backward(t.Store().RotationHistory(r.Vault, r.Path)) {
		if h.State == fsm.RotationRetired {
			break
		}
		if h.Version != 0 {
			failed++
		}
	}
	if failed >= againTimes {
		return 0
	}
	spec := schedule.Spec{Every: againAfter << failed}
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

// backoff grows with the number of tries, up to a bound that is low while jobs may be refused. Half of it is random, so that
// rotations that failed together do not come back together.
func (t *runner) backoff(r *fsm.Rotation, f *failure) time.Duration {
	d := t.cfg.BackoffMax
	switch {
	case t.inGap(r) && !f.unchanged && !f.fenced:
		d = min(d, 2*time.Second)
	case r.Attempt.State == fsm.RotationGivingUp:
		d = min(d, giveUpPause)
	}
	if r.Tries < 30 {
		d = min(d, t.cfg.BackoffMin<<r.Tries)
	}
	return d/2 + rand.N(d/2+1)
}

// awaitsServer reports whether a try to put the old value back can be left out, because no server has come back since the last look. A try
// costs four audit records, and an outage can last for days. A probe does not see every repair, so some tries are made all the same.
func (t *runner) awaitsServer(ctx context.Context, e *entry) bool {
	r := &e.r
	to, ok := t.cfg.Targets[r.Target].(target.Prober)
	asked := r.RetryAt == 0 // by `hizo rotation run`
	if !ok || asked || r.Attempt.State != fsm.RotationGivingUp || !t.holdsOne(r) || r.Tries < eagerTries || t.VerifyMAC(r, r.MAC) != nil {
		e.up = 0
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	before, pause := e.up, giveUpPause
	if e.up = to.CountReachable(ctx, r.Options.Map()); e.up == 0 {
		pause = silentPause
	}
	return e.up <= before && t.Now().Sub(time.UnixMilli(r.FailedAt)) < pause
}

// giveUp ends an attempt whose new value the server does not take. First the target takes the attempt back. Then the value that
// logs in decides, so that no valid value is ever thrown away.
func (t *runner) giveUp(ctx context.Context, r *fsm.Rotation) error {
	if err := t.call(ctx, r, "fence", target.Target.Fence); err != nil {
		// A fence that can never succeed is not needed if the server shows nothing of the attempt. The new value is kept all the same.
		if permanent(err) && (r.Attempt.Old == 0 || t.oldLogsIn(ctx, r) == nil) && permanent(t.newLogsIn(ctx, r)) {
			return t.advance(ctx, r, fsm.RotationDropped)
		}
		return err
	}
	t.hook("called give-up")
	to, err := t.afterFence(ctx, r)
	if f, ok := errors.AsType[*failure](err); ok {
		f.fenced = true
	}
	if err != nil {
		return err
	}
	return t.advance(ctx, r, to)
}

// afterFence returns the state that follows from which value logs in.
func (t *runner) afterFence(ctx context.Context, r *fsm.Rotation) (fsm.RotationState, error) {
	var old error
	if r.Attempt.Old != 0 {
		if old = t.oldLogsIn(ctx, r); !permanent(old) {
			return fsm.RotationGivenUp, old
		}
	}
	if err := t.newLogsIn(ctx, r); !permanent(err) {
		return fsm.RotationVerified, err
	}
	if old != nil && r.Tries+1 < verifyTries {
		return 0, old // the fence may not have reached a standby yet
	}
	return fsm.RotationDropped, nil
}

func (t *runner) oldLogsIn(ctx context.Context, r *fsm.Rotation) error {
	return t.call(ctx, r, "verify the current value", verifyOld)
}

func (t *runner) newLogsIn(ctx context.Context, r *fsm.Rotation) error {
	return t.call(ctx, r, "verify the new value", target.Target.Verify)
}

func verifyOld(to target.Target, ctx context.Context, a target.Attempt) error {
	a.New = a.Old
	return to.Verify(ctx, a)
}
