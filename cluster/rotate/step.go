package rotate

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// Audit actions of rotations. An audit record is written for each state that a rotation attempt
// reaches, for each secret value sent to the target server, and for each failure.
const (
	ActionUse     = "rotation.use" // a secret value is sent to the target server
	ActionStage   = "rotation.stage"
	ActionFail    = "rotation.fail"
	ActionAbandon = "rotation.abandon"
)

var actionTo = map[fsm.RotationState]string{
	fsm.RotationApplied: "rotation.apply", fsm.RotationVerified: "rotation.verify",
	fsm.RotationPromoted: "rotation.promote",
	fsm.RotationRetiring: "rotation.grace", fsm.RotationRetired: "rotation.retire",
	fsm.RotationAbandoned: ActionAbandon, fsm.RotationDropped: ActionAbandon,
}

// stepAfter maps each state to the user-visible name of the step that follows it.
var stepAfter = map[fsm.RotationState]string{
	fsm.RotationIdle: "stage", fsm.RotationStaged: "apply", fsm.RotationApplied: "verify",
	fsm.RotationVerified: "promote",
	fsm.RotationPromoted: "grace", fsm.RotationRetiring: "retire", fsm.RotationAbandoning: "abandon",
}

// step runs the next step of one rotation, and commits the result.
func (t *runner) step(ctx context.Context, r *fsm.Rotation) error {
	t.hook("before " + stepAfter[r.Attempt.State])
	err := t.verifyMAC(r)
	if err == nil {
		err = t.transition(ctx, r)
	}
	if f, ok := errors.AsType[*failure](err); ok {
		return t.recordFailure(ctx, r, f)
	}
	if err == nil {
		t.hook("recorded " + stepAfter[r.Attempt.State])
	}
	return err
}

// transition runs the step that follows the rotation's current state. fsm/rotation.go has the state
// diagram.
func (t *runner) transition(ctx context.Context, r *fsm.Rotation) error {
	switch r.Attempt.State {
	case fsm.RotationIdle:
		return t.stage(ctx, r)
	case fsm.RotationStaged:
		return t.callAndAdvance(ctx, r, fsm.RotationApplied, target.Target.Apply)
	case fsm.RotationApplied:
		return t.callAndAdvance(ctx, r, fsm.RotationVerified, target.Target.Verify)
	case fsm.RotationVerified:
		return t.advance(ctx, r, fsm.RotationPromoted)
	case fsm.RotationPromoted:
		return t.advance(ctx, r, fsm.RotationRetiring)
	case fsm.RotationRetiring:
		return t.callAndAdvance(ctx, r, fsm.RotationRetired, retire)
	case fsm.RotationAbandoning:
		return t.abandon(ctx, r)
	}
	return fmt.Errorf("unknown rotation state %d", r.Attempt.State)
}

// retire revokes the old value. It first verifies again that the new value works, because the
// server may have changed during the grace period.
func retire(to target.Target, ctx context.Context, a target.Attempt) error {
	err := to.Verify(ctx, a)
	if a.Old == nil {
		return err
	}
	if errors.Is(err, target.ErrRejected) && verifyOld(to, ctx, a) == nil {
		// The server lost the new password in a restart or a failover, so apply it again.
		if err = to.Apply(ctx, a); err == nil {
			err = to.Verify(ctx, a)
		}
	}
	if err != nil {
		return err
	}
	return to.Retire(ctx, a)
}

// verifyMAC checks that the stored rotation was not tampered with. An attacker who could edit it
// could send the secret values to their own server.
func (t *runner) verifyMAC(r *fsm.Rotation) error {
	err := t.VerifyMAC(r, r.MAC)
	if errors.Is(err, keyring.ErrMAC) {
		t.log.Error("a rotation was changed outside the cluster", "secret", r.Vault+"/"+r.Path, "error", err)
		return &failure{message: "the schedule was changed outside the cluster: set it again with `hizo rotation set`"}
	}
	return err
}

// operation is a function that calls one or more methods of a target.
type operation func(target.Target, context.Context, target.Attempt) error

// maxMethodCalls is the largest number of target methods that one operation calls. The retire
// operation makes that many calls.
const maxMethodCalls = 5

// TimeLimited is implemented by a target whose calls have a timeout that users configure. The
// engine extends callTimeout, so that the target's own timeout always expires first.
type TimeLimited interface {
	// TimeLimit returns the timeout of one method call with these options.
	TimeLimit(config map[string]string) time.Duration
}

// callAndAdvance calls the target and, on success, commits the transition to the given state.
func (t *runner) callAndAdvance(ctx context.Context, r *fsm.Rotation, to fsm.RotationState, f operation) error {
	step := stepAfter[r.Attempt.State]
	if err := t.call(ctx, r, step, f); err != nil {
		return err
	}
	t.hook("called " + step)
	return t.advance(ctx, r, to)
}

// call runs the operation f on the rotation's target. It first decrypts the secret values that the
// step needs, and audits each read.
func (t *runner) call(ctx context.Context, r *fsm.Rotation, step string, f operation) error {
	kind, ok := t.cfg.Targets[r.Target]
	if !ok {
		return &failure{
			message: fmt.Sprintf("the node %s knows no target of the kind %s: check its version and configuration",
				t.ID(), r.Target),
		}
	}
	a, wipe, err := t.releaseValues(ctx, r, step)
	if err != nil {
		return err
	}
	if r.Attempt.State == fsm.RotationIdle {
		if err := t.checkNotAdmin(ctx, r.Target, a); err != nil {
			wipe()
			return err
		}
	}
	limit := callTimeout
	if !t.inGap(r) { // a slow target would never finish if each retry had the same timeout
		limit <<= min(r.Tries, 2)
	}
	if own, ok := kind.(TimeLimited); ok {
		limit += maxMethodCalls * own.TimeLimit(a.Config)
	}
	if r.Attempt.State == fsm.RotationApplied && t.holdsOneValue(r) {
		limit = min(limit, gapLimit)
	}
	ownAdmin := r.Attempt.Pending() && a.IsOwnAdmin()
	err = t.callWithTimeout(ctx, r, r.Vault+"/"+r.Path, limit, wipe, func(ctx context.Context) error {
		err := f(kind, ctx, a)
		// The rotated account is also the administrator account. The login may have failed because
		// this rotation has already changed the password, so retry with the new password.
		if ownAdmin && errors.Is(err, target.ErrRejected) {
			a.Admin = a.New
			return f(kind, ctx, a)
		}
		return err
	})
	if err != nil {
		if ctx.Err() != nil {
			return ctx.Err() // the leadership term ended, which is not a failure of the target
		}
		return failureOf(err)
	}
	return nil
}

// stage generates the secret's new value and commits it. The remaining steps of the rotation use
// this value, even if the leader changes.
func (t *runner) stage(ctx context.Context, r *fsm.Rotation) error {
	nextRun, err := t.nextRun(r)
	if err != nil {
		return &failure{message: err.Error(), permanent: true}
	}
	head, _ := t.Store().Secret(r.Vault, r.Path)
	// check the version limit first, so that the target server does not generate a key that cannot
	// be stored
	if head.Full() {
		return errFull()
	}
	if err := t.CheckQuota(t.Store(), r.Vault); err != nil {
		return err
	}
	body := fsm.RotationBegin{
		Vault: r.Vault, Path: r.Path, ID: t.attemptID(), Version: max(head.Next, 1), Old: head.Current,
		NextRun: nextRun,
	}
	staged := *r
	staged.Attempt = fsm.RotationAttempt{ID: body.ID, Old: head.Current}
	var value target.Value
	err = t.call(ctx, &staged, "stage", func(to target.Target, ctx context.Context, a target.Attempt) error {
		made, err := to.Stage(ctx, a)
		if err == nil {
			value, err = copyStagedValue(r.Target, made)
			body.Dates = fsm.NewDateChange(head.Current, envelope.FieldNames(a.Old), envelope.FieldNames(value),
				func(field string) bool {
					return subtle.ConstantTimeCompare(a.Old[field].Reveal(), value[field].Reveal()) == 1
				})
		}
		return err
	})
	if err != nil {
		return err
	}
	defer envelope.WipeValue(value)
	t.hook("called stage")
	if now, _ := t.Store().Rotation(r.Vault, r.Path); now.Target != r.Target || !slices.Equal(now.Options, r.Options) {
		return nil // the rotation's options changed during the call to the target, so the step runs again
	}
	keys, err := t.Keyring()
	if err != nil {
		return err
	}
	vault, ok := t.Store().Vault(r.Vault)
	if !ok {
		return &failure{message: "the vault is gone", permanent: true}
	}
	bind := envelope.Bind{Cluster: keys.Cluster(), Vault: r.Vault, Path: r.Path, Version: uint64(body.Version)}
	sealed, err := envelope.SealValue(keys, bind, vault.Generation, value)
	if err != nil {
		return err
	}
	body.Data = fsm.EncryptedValue(sealed)
	detail := ""
	if r.Reset {
		detail = "reset: the current value was not verified"
	}
	return t.record(ctx, r, ActionStage, detail, &body)
}

// overQuota is the failure of an attempt that Engine.CheckQuota has kept from starting.
const overQuota = "the vault stores twice its quota of secret bytes: remove old versions with " +
	"`hizo secret destroy`, or raise the quota with `hizo vault delegate`"

// CheckQuota returns an error if no new attempt can start in a vault. Each attempt adds a version
// that the quota does not reject. Attempts start until the vault stores twice its quota, so that
// they continue in a vault that is merely full.
func (e *Engine) CheckQuota(store *fsm.Store, vault string) error {
	d, delegated := store.Delegation(vault)
	if !delegated || store.Usage(vault).Used[fsm.LimitSecretBytes] < 2*e.maxBytes(d.Quota) {
		return nil
	}
	return &failure{message: overQuota}
}

// attemptID returns the ID for one execution (attempt) of a rotation. The ID is a UUIDv7 based on
// cluster time (RFC 9562, section 5.7), so a later attempt has a larger ID, whichever node starts
// it. Targets compare the IDs to detect a delayed call from an earlier attempt.
func (t *runner) attemptID() (id [16]byte) {
	rand.Read(id[:])
	binary.BigEndian.PutUint64(id[:8], uint64(t.Now().UnixMilli())<<16|uint64(binary.BigEndian.Uint16(id[6:8])))
	id[6], id[8] = id[6]&0x0f|0x70, id[8]&0x3f|0x80
	return id
}

// nextRun returns the rotation's next scheduled time after now. Runs that were missed are skipped.
func (t *runner) nextRun(r *fsm.Rotation) (int64, error) {
	s, err := schedule.Parse(schedule.Spec{
		Every: time.Duration(r.Every) * time.Millisecond, Cron: r.Cron, Zone: r.Zone, Window: r.Window,
	})
	if err != nil {
		return 0, err
	}
	now := t.Now()
	if r.NextRun > now.UnixMilli() {
		return r.NextRun, nil // a manual run leaves the schedule unchanged
	}
	next, ok := s.Next(time.UnixMilli(r.NextRun))
	if ok && !next.After(now) {
		next, ok = s.Next(now)
	}
	if !ok {
		return 0, errors.New("the schedule has no next run")
	}
	return next.UnixMilli(), nil
}

// advance commits the transition of the rotation from its current state to the state `to`.
func (t *runner) advance(ctx context.Context, r *fsm.Rotation, to fsm.RotationState) error {
	return t.record(ctx, r, actionTo[to], "", &fsm.RotationStep{
		Vault: r.Vault, Path: r.Path, ID: r.Attempt.ID, From: r.Attempt.State, To: to,
	})
}
