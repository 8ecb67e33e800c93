package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// This file has the steps of a rotation attempt. rotation.go shows their order.

// RotationBegin starts a rotation attempt and stores the new value as a pending version. Version
// must be the path's next version number. This command and the rotation commands below are proposed
// by the leader, and must have Command.Term set.
type RotationBegin struct {
	Vault, Path string
	ID          [16]byte
	Version     uint32
	Old         uint32 // the current secret version, from which the new value was derived
	NextRun     int64
	Data        EncryptedValue
	Dates       DateChange
}

// RotationStep records that a step of a rotation attempt has completed. From and To are the
// attempt's old and new state.
type RotationStep struct {
	Vault, Path string
	ID          [16]byte
	From, To    RotationState
}

// RotationFail records a failed step of a rotation attempt. A zero ID means that generating the new
// value failed, so no attempt was started.
type RotationFail struct {
	Vault, Path string
	ID          [16]byte
	From        RotationState
	Message     string // error message; never contains a secret value
	RetryAt     int64
	Abandon     bool // the failure is permanent, so retrying will not help
	// NextRun is when the next rotation attempt is scheduled. It is used only if Abandon is set. If
	// the failed attempt had already started (ID is not zero), a NextRun of 0 keeps the existing
	// schedule.
	NextRun int64
}

// RotationUse reads the secret values that a rotation step needs in order to access the target
// server. Result.Value is a []VersionData in the order of Refs. Each read is audited. A pending
// version can be read only by the attempt that created it.
type RotationUse struct {
	Vault, Path string
	ID          [16]byte
	Refs        []Ref
}

// endStuckAttempt is called when a user writes a version of a secret. If a rotation of the secret
// is in progress but failing (see Rotation.Stuck), endStuckAttempt aborts that rotation. It returns
// a note for the audit record, or "" if it aborted nothing.
func (t *tx) endStuckAttempt(vault, path string, version uint32) string {
	have := find[Rotation](t, ObjRotation(vault, path))
	if have == nil || !have.Stuck() {
		return ""
	}
	r := *have
	r.Failure = fmt.Sprintf("version %d was stored manually, which canceled rotation %d; version %d is kept", version,
		r.Number, r.Attempt.Version)
	r.FailedAt = t.time
	t.endAttempt(&r, RotationDropped, r.Failure)
	t.putRotation(&r)
	t.touchMark(ObjRotations)
	return r.Failure
}

// admitDuringRotation reports whether a write can proceed although a rotation is in progress. It
// cannot while a version is pending, because promoting that version would undo the write. Nor can
// it push out a version that the rotation still needs.
func (t *tx) admitDuringRotation(head *Secret, put *SecretPut) bool {
	a := find[Rotation](t, ObjRotation(head.Vault, head.Path)).Attempt
	evicts := head.Next+1-head.Oldest > MaxVersions && head.Oldest >= cmp.Or(a.Old, a.Version)
	return !a.Pending() && put.KeepsRotated == a.Version && !evicts
}

// Full reports whether adding a version would delete the secret's current version. That is the case
// if the secret has MaxVersions stored versions, and the oldest of them is the current one. Failed
// rotations can cause this, because each adds a version without making it current.
func (s *Secret) Full() bool { return s.Next+1-s.Oldest > MaxVersions && s.Oldest == s.Current }

// attemptOf returns a copy of the secret's Rotation if the rotation attempt in progress has the
// given ID and is in the state `from`. Otherwise the outcome is CodeSuperseded. The command must
// have Command.Term set, so that commands from a former leader are rejected.
func (t *tx) attemptOf(vault, path string, id [16]byte, from RotationState) (*Rotation, outcome) {
	if t.cmd.Term == 0 {
		return nil, reject(CodeInvalid)
	}
	name := ObjRotation(vault, path)
	have := find[Rotation](t, name)
	if have == nil || have.Attempt.ID != id || have.Attempt.State != from {
		return nil, superseded(name)
	}
	r := *have
	return &r, done()
}

func (b *RotationBegin) apply(t *tx) outcome {
	if b.ID == [16]byte{} || len(b.Data.Ciphertext) == 0 || len(b.Data.WrappedKey) == 0 {
		return reject(CodeInvalid)
	}
	r, out := t.attemptOf(b.Vault, b.Path, [16]byte{}, RotationIdle)
	if out.Code != CodeOK {
		return out
	}
	name := ObjSecret(b.Vault, b.Path)
	head := Secret{Vault: r.Vault, Path: r.Path, Oldest: 1, Next: 1}
	if have := find[Secret](t, name); have != nil {
		head = *have
	}
	if b.Version != head.Next || b.Old != head.Current {
		return superseded(name)
	}
	if head.Full() {
		return reject(CodeLimit)
	}
	t.inheritExposure(&head, b.Dates)
	if out := t.appendVersion(&head, b.Version, &b.Data, b.Dates); out.Code != CodeOK {
		return out
	}
	head.Pending, head.Rotating, head.Changed = b.Version, true, t.index
	t.putSecret(&head)
	r.Number++
	r.Attempt = RotationAttempt{
		ID: b.ID, State: RotationStaged, Version: b.Version, Old: b.Old, Started: t.time, Since: t.time,
		Requested: r.Requested,
	}
	r.Requested, r.NextRun = false, b.NextRun
	t.enterState(r)
	return wroteVersion(b.Version)
}

// enterState stores a rotation after a state transition of its attempt.
func (t *tx) enterState(r *Rotation) {
	r.Tries, r.RetryAt, r.Failure, r.FailedAt = 0, 0, "", 0
	r.Attempt.Since = t.time
	t.putRotation(r)
	t.emit(Event{Kind: EventRotation, Vault: r.Vault, Path: r.Path, Version: r.Attempt.Version})
}

// nextStates lists the valid state transitions.
var nextStates = map[[2]RotationState]bool{
	{RotationStaged, RotationApplied}:       true,
	{RotationApplied, RotationVerified}:     true,
	{RotationVerified, RotationPromoted}:    true,
	{RotationPromoted, RotationRetiring}:    true,
	{RotationRetiring, RotationRetired}:     true,
	{RotationAbandoning, RotationAbandoned}: true, // only the old value works on the target server
	// The new value turned out to work on the target server, despite the earlier error.
	{RotationAbandoning, RotationVerified}: true,
	{RotationAbandoning, RotationDropped}:  true, // neither value works on the target server
}

func (b *RotationStep) apply(t *tx) outcome {
	if !nextStates[[2]RotationState{b.From, b.To}] {
		return reject(CodeInvalid)
	}
	r, out := t.attemptOf(b.Vault, b.Path, b.ID, b.From)
	if out.Code != CodeOK {
		return out
	}
	out = wroteVersion(r.Attempt.Version)
	switch b.To {
	case RotationApplied:
		r.Attempt.Applied = t.time
	case RotationVerified:
		r.Attempt.Verified = t.time
	case RotationPromoted:
		t.promote(r)
	case RotationRetiring:
		why, due := t.canRetire(r)
		if !due {
			return superseded(ObjRotation(r.Vault, r.Path))
		}
		r.Attempt.Why = why
		out.note, out.versions = why, []uint32{r.Attempt.Old}
	case RotationRetired:
		out.note, out.versions = t.retire(r), []uint32{r.Attempt.Old}
		detail := r.Attempt.Why
		if out.note != "" {
			detail = joinDetails(detail, out.note)
		}
		t.endAttempt(r, RotationRetired, detail)
		r.Failure, r.DryRunFailure, r.DryRunAt = "", "", 0
		t.putRotation(r)
		return out
	case RotationAbandoned, RotationDropped:
		t.endAttempt(r, b.To, r.Failure)
		t.putRotation(r)
		return out
	}
	r.Attempt.State = b.To
	t.enterState(r)
	return out
}

// promote makes the pending version current. All later reads return that version.
func (t *tx) promote(r *Rotation) {
	head := *find[Secret](t, ObjSecret(r.Vault, r.Path))
	head.Previous, head.Current, head.Pending = head.Current, head.Pending, 0
	head.Changed = t.index
	t.putSecret(&head)
	r.Attempt.Promoted, r.DryRunFailure, r.DryRunAt = t.time, "", 0
	t.promoteRecipients(r)
	t.emit(Event{Kind: EventPromoted, Vault: r.Vault, Path: r.Path, Version: head.Current})
}

// canRetire reports whether the old value can be retired now, and why.
func (t *tx) canRetire(r *Rotation) (why string, due bool) {
	if r.Attempt.Old == 0 {
		return "no old value to revoke", true
	}
	if e := find[exposure](t, objExposure(r.Vault, r.Path)); e.skipsGrace(r) {
		if e.Principal == "" {
			return "without grace: requested with --now", true
		}
		return "without grace: " + e.Principal + " was stopped", true
	}
	behind := 0
	if r.Wait {
		behind = len(t.laggingConsumers(r.Vault, r.Path, r.Attempt.Version))
	}
	if why, due = CanRetire(r, t.time, behind); !due {
		return why, due
	}
	return t.checkRecipients(r, why)
}

const allMoved = "all consumers have moved"

// CanRetire reports whether a rotated secret's old value can be retired, and why. The `now`
// argument is cluster time, and `behind` is the number of consumers that still use an older
// version. Clients may also have declared that they need the old value for longer; check that
// separately with Store.PromisedUntil.
func CanRetire(r *Rotation, now int64, behind int) (why string, due bool) {
	a := &r.Attempt
	switch {
	case a.Old == 0:
		return "no old value to revoke", true
	case now < a.Promoted+r.Grace:
		return "", false
	case !r.Wait:
		return "the grace period is over", true
	case behind == 0:
		return allMoved, true
	case now >= a.Promoted+r.Deadline:
		return fmt.Sprintf("the deadline has passed; consumers that still use an older version: %d", behind), true
	}
	return "", false
}

// retire soft-deletes the old secret version. If r.RevokeIssued is set, it also revokes the tokens
// of consumers that still use an old version, and the leases created with the old value.
func (t *tx) retire(r *Rotation) (detail string) {
	if r.Attempt.Old == 0 {
		return ""
	}
	name := objVersion(r.Vault, r.Path, r.Attempt.Old)
	if v := find[storedVersion](t, name); v != nil && v.Deleted == 0 && !v.Destroyed {
		next := *v
		next.Deleted = t.time
		t.put(name, &next)
	}
	t.emit(Event{Kind: EventRetired, Vault: r.Vault, Path: r.Path, Version: r.Attempt.Old})
	if !r.RevokeIssued {
		return ""
	}
	principals, delegated := map[string]bool{}, t.lookup(ObjDelegation(r.Vault)) != nil
	for _, c := range t.laggingConsumers(r.Vault, r.Path, r.Attempt.Version) {
		// In a delegated vault, revoke only the tokens of the vault's own workloads. The tokens of
		// users and of other vaults' workloads also give access to other vaults, so this vault's
		// team must not be able to revoke them.
		if delegated && !strings.HasPrefix(c.Principal, "workload/"+r.Vault+"/") {
			continue
		}
		if !principals[c.Principal] {
			t.revokeTokens(c.Principal)
		}
		principals[c.Principal] = true
	}
	t.revokeLeasesOfAdmin(r.Vault, r.Path, r.Attempt.Old)
	return fmt.Sprintf("revoked: tokens of principals: %d, and the leases made with version %d", len(principals),
		r.Attempt.Old)
}

// endAttempt finishes the rotation attempt and adds it to the history. If the new secret version is
// still pending, the `state` argument decides what happens to that version. RotationAbandoned
// destroys the version. RotationDropped keeps the version, because the target server may be using
// its value.
func (t *tx) endAttempt(r *Rotation, state RotationState, detail string) {
	a := r.Attempt
	head := *find[Secret](t, ObjSecret(r.Vault, r.Path))
	if head.Pending != 0 && state == RotationAbandoned {
		object := objVersion(r.Vault, r.Path, head.Pending)
		v := *find[storedVersion](t, object)
		v.Destroyed = true
		t.put(object, &v)
		t.dropData(r.Vault, r.Path, head.Pending)
		if e := find[exposure](t, objExposure(r.Vault, r.Path)); e.skipsGrace(r) && e.Joined == a.Version {
			r.Requested = true
		}
	}
	head.Pending, head.Rotating, head.Changed = 0, false, t.index
	t.putSecret(&head)
	t.appendRotationRecord(r, RotationRecord{
		Number: r.Number, ID: a.ID, Version: a.Version, Old: a.Old, Started: a.Started, Applied: a.Applied,
		Verified: a.Verified, Promoted: a.Promoted, Ended: t.time,
		State: state, Detail: detail, Failures: a.Failures, Requested: a.Requested,
	})
	r.Attempt = RotationAttempt{}
	r.Tries, r.RetryAt, r.Reset = 0, 0, false
	t.emit(Event{Kind: EventRotation, Vault: r.Vault, Path: r.Path, Version: a.Version})
}

func (t *tx) appendRotationRecord(r *Rotation, ended RotationRecord) {
	t.put(objRotated(r.Vault, r.Path, ended.Number), &ended)
	if ended.Number > MaxRotationRecords {
		t.del(objRotated(r.Vault, r.Path, ended.Number-MaxRotationRecords))
	}
}

func (b *RotationFail) apply(t *tx) outcome {
	if len(b.Message) > MaxRotationText || !utf8.ValidString(b.Message) || b.Message == "" {
		return reject(CodeInvalid)
	}
	r, out := t.attemptOf(b.Vault, b.Path, b.ID, b.From)
	if out.Code != CodeOK {
		return out
	}
	out = done()
	out.note = strings.Clone(b.Message)
	r.Tries++
	r.RetryAt, r.Failure, r.FailedAt = b.RetryAt, out.note, t.time
	r.Attempt.Failures++
	switch {
	case !b.Abandon:
	case b.From == RotationIdle:
		r.Number++
		t.appendRotationRecord(r, RotationRecord{
			Number: r.Number, Started: t.time, Ended: t.time, State: RotationAbandoned, Detail: out.note,
			Failures:  r.Tries,
			Requested: r.Requested,
		})
		r.Requested, r.Reset, r.NextRun, r.Tries, r.RetryAt = false, false, b.NextRun, 0, 0
	case b.From == RotationStaged, b.From == RotationApplied, b.From == RotationVerified:
		r.Attempt.State, r.Attempt.Since, r.Tries, r.RetryAt = RotationAbandoning, t.time, 0, 0
		if b.NextRun != 0 {
			r.NextRun = b.NextRun
		}
	default:
		return reject(CodeInvalid) // an attempt cannot be abandoned once its new value is current
	}
	if b.From == RotationIdle {
		r.Attempt = RotationAttempt{}
	}
	t.putRotation(r)
	t.emit(Event{Kind: EventRotation, Vault: r.Vault, Path: r.Path, Version: r.Attempt.Version})
	if r.Attempt.Version != 0 {
		out.versions = []uint32{r.Attempt.Version}
	}
	return out
}

func (b *RotationUse) apply(t *tx) outcome {
	n := len(b.Refs)
	if t.cmd.Term == 0 || n == 0 || n > MaxRefs || len(t.cmd.Audits) != n ||
		slices.ContainsFunc(b.Refs, func(ref Ref) bool { return ref.Vault != b.Vault }) {
		return reject(CodeInvalid)
	}
	name := ObjRotation(b.Vault, b.Path)
	r := find[Rotation](t, name)
	if r == nil || r.Attempt.ID != b.ID {
		return superseded(name)
	}
	for _, ref := range b.Refs {
		if ref.Path != b.Path { // the admin secret; being rotated is not a use
			t.markUsed(ref)
		}
	}
	return t.release(b.Refs, make([]Code, n), func(ref Ref) (VersionData, Code) {
		if r.inProgress() && ref == (Ref{b.Vault, b.Path, r.Attempt.Version}) {
			return t.version(ref)
		}
		return t.resolve(ref)
	})
}

// checkRotations checks that each rotation attempt is consistent with its Secret.
func (v *verifier) checkRotations() {
	for name, o := range v.objects {
		r, ok := o.(*Rotation)
		if !ok {
			continue
		}
		if name != ObjRotation(r.Vault, r.Path) || v.objects[ObjVault(r.Vault)] == nil {
			v.reportf("rotation %q is misplaced", name)
		}
		a := r.Attempt
		if !r.inProgress() {
			if a != (RotationAttempt{}) {
				v.reportf("rotation %q has no attempt, and still data of one: %+v", name, a)
			}
			continue
		}
		head := find[Secret](v, ObjSecret(r.Vault, r.Path))
		if head == nil || a.ID == [16]byte{} {
			v.reportf("rotation %q: its attempt has no secret or no id", name)
			continue
		}
		switch a.State {
		case RotationStaged, RotationApplied, RotationVerified, RotationAbandoning:
			if head.Pending != a.Version || head.Current != a.Old {
				v.reportf("rotation %q in state %d: version %d is pending, %d current, the attempt is from %d to %d",
					name, a.State, head.Pending, head.Current, a.Old, a.Version)
			}
		case RotationPromoted, RotationRetiring:
			if head.Pending != 0 || head.Current < a.Version || head.Current == a.Version && head.Previous != a.Old {
				v.reportf("rotation %q in state %d: version %d is current, the attempt is from %d to %d",
					name, a.State, head.Current, a.Old, a.Version)
			}
		default:
			v.reportf("rotation %q is in state %d", name, a.State)
		}
	}
	for name, o := range v.objects {
		if ended, ok := o.(*RotationRecord); ok {
			owner := strings.TrimPrefix(name[:len(name)-5], "rotated/")
			r := find[Rotation](v, "rotation/"+owner)
			// The history keeps MaxRotationRecords finished attempts. An attempt in progress has
			// already incremented r.Number, but the oldest record is deleted only when that attempt
			// finishes. Until then, allow a record that is one number older.
			if r == nil || ended.Number > r.Number || r.Number-ended.Number > MaxRotationRecords ||
				r.Number-ended.Number == MaxRotationRecords && !r.inProgress() {
				v.reportf("record %d of the rotation of %q is out of place", ended.Number, owner)
			}
		}
	}
}
