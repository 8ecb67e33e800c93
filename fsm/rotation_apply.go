package fsm

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// inProgress says whether an attempt is under way.
func (r *Rotation) inProgress() bool { return r.Attempt.State != RotationIdle }

func (t *tx) putRotation(r *Rotation) {
	r.Changed = t.index
	t.put(ObjRotation(r.Vault, r.Path), r)
}

func (b *RotationSet) apply(t *tx) outcome {
	r := b.Rotation
	if !isSegment(r.Vault) || !isPath(r.Path) || !isSegment(r.Target) || len(r.Options) > MaxRotationOptions ||
		r.Every < 0 || r.Grace < 0 || r.Deadline < 0 || (r.Every == 0) == (r.Cron == "") {
		return reject(CodeInvalid)
	}
	for i, o := range r.Options {
		if !isSegment(o.Name) || len(o.Value) > MaxRotationOption || i > 0 && r.Options[i-1].Name >= o.Name {
			return reject(CodeInvalid)
		}
	}
	if find[Vault](t, ObjVault(r.Vault)) == nil {
		return reject(CodeNotFound)
	}
	r.Number, r.Attempt, r.Paused, r.Requested, r.Created = 0, RotationAttempt{}, false, false, t.time
	r.Tries, r.RetryAt, r.Failure, r.FailedAt = 0, 0, "", 0 // the person may have mended what failed, so try at once
	r.Reset = false
	if have := find[Rotation](t, ObjRotation(r.Vault, r.Path)); have != nil {
		r.Reset = have.Reset
		r.Number, r.Attempt, r.Paused, r.Requested, r.Created = have.Number, have.Attempt, have.Paused, have.Requested, have.Created
	}
	t.beginRecipients(r.Vault, r.Path)
	t.putRotation(&r)
	t.touchMark(ObjRotations)
	return done()
}

func (b *RotationDelete) apply(t *tx) outcome {
	have := find[Rotation](t, ObjRotation(b.Vault, b.Path))
	if have == nil {
		return reject(CodeNotFound)
	}
	out := done()
	if have.inProgress() {
		if !b.Force {
			return reject(CodeRotating)
		}
		r := *have
		out.note = fmt.Sprintf("the attempt under way was dropped; version %d is kept", r.Attempt.Version)
		t.endAttempt(&r, RotationDropped, out.note)
		out.versions = []uint32{have.Attempt.Version}
	}
	t.del(ObjRotation(b.Vault, b.Path))
	for name := range t.scan(rotatedPrefix(b.Vault, b.Path)) {
		t.del(name)
	}
	t.touchMark(ObjRotations)
	return out
}

func (b *RotationPause) apply(t *tx) outcome {
	have := find[Rotation](t, ObjRotation(b.Vault, b.Path))
	if have == nil {
		return reject(CodeNotFound)
	}
	r := *have
	if r.Paused && !b.Paused {
		r.NextRun = b.NextRun
	}
	r.Paused = b.Paused
	t.putRotation(&r)
	t.touchMark(ObjRotations)
	return done()
}

func (b *RotationRun) apply(t *tx) outcome {
	have := find[Rotation](t, ObjRotation(b.Vault, b.Path))
	if have == nil {
		return reject(CodeNotFound)
	}
	r := *have
	r.RetryAt = 0 // a person is waiting: don't wait for the next try
	number := r.Number
	if !r.inProgress() {
		r.Requested = true
		number++
	}
	t.putRotation(&r)
	t.touchMark(ObjRotations)
	return outcome{Result: Result{Code: CodeOK, Version: number}}
}

func (b *RotationReset) apply(t *tx) outcome {
	have := find[Rotation](t, ObjRotation(b.Vault, b.Path))
	switch {
	case have == nil:
		return reject(CodeNotFound)
	case have.inProgress():
		return reject(CodeRotating)
	}
	r := *have
	r.Reset = true
	t.putRotation(&r)
	return (*RotationRun)(b).apply(t)
}

// endStuckAttempt ends the attempt at a secret because a person stores a version. It returns the
// text for the audit record, or "" if the attempt goes on.
func (t *tx) endStuckAttempt(vault, path string, version uint32) string {
	have := find[Rotation](t, ObjRotation(vault, path))
	if have == nil || !have.Stuck() {
		return ""
	}
	r := *have
	r.Failure = fmt.Sprintf("version %d was stored by hand, which ended rotation %d; version %d is kept", version, r.Number, r.Attempt.Version)
	r.FailedAt = t.time
	t.endAttempt(&r, RotationDropped, r.Failure)
	t.putRotation(&r)
	t.touchMark(ObjRotations)
	return r.Failure
}

// Full reports whether a further pending version would push the current one out. Attempts that were
// given up count as versions too.
func (s *Secret) Full() bool { return s.Next+1-s.Oldest > MaxVersions && s.Oldest == s.Current }

// attemptOf returns a copy of the rotation whose attempt a command of the leader names. If that
// attempt is in another state by now, the leader has to look again. Such commands must carry a
// term, so that a deposed leader can't change an attempt.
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
	if out := t.appendVersion(&head, b.Version, &b.Data); out.Code != CodeOK {
		return out
	}
	head.Pending, head.Rotating, head.Changed = b.Version, true, t.index
	t.put(name, &head)
	r.Number++
	r.Attempt = RotationAttempt{
		ID: b.ID, State: RotationStaged, Version: b.Version, Old: b.Old, Started: t.time, Since: t.time, Requested: r.Requested,
	}
	r.Requested, r.NextRun = false, b.NextRun
	t.enterState(r)
	return wroteVersion(b.Version)
}

// enterState stores a rotation whose attempt has entered another state.
func (t *tx) enterState(r *Rotation) {
	r.Tries, r.RetryAt, r.Failure, r.FailedAt = 0, 0, "", 0
	r.Attempt.Since = t.time
	t.putRotation(r)
	t.emit(Event{Kind: EventRotation, Vault: r.Vault, Path: r.Path, Version: r.Attempt.Version})
}

// nextStates lists the steps that may be recorded, as the state before and after.
var nextStates = map[[2]RotationState]bool{
	{RotationStaged, RotationApplied}:    true,
	{RotationApplied, RotationVerified}:  true,
	{RotationVerified, RotationPromoted}: true,
	{RotationPromoted, RotationRetiring}: true,
	{RotationRetiring, RotationRetired}:  true,
	{RotationGivingUp, RotationGivenUp}:  true, // the old value logs in, the new one does not
	{RotationGivingUp, RotationVerified}: true, // the new one does after all
	{RotationGivingUp, RotationDropped}:  true, // neither does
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
		r.Failure = ""
		t.putRotation(r)
		return out
	case RotationGivenUp, RotationDropped:
		t.endAttempt(r, b.To, r.Failure)
		t.putRotation(r)
		return out
	}
	r.Attempt.State = b.To
	t.enterState(r)
	return out
}

// promote makes the pending version the current one. Readers get it from this record on.
func (t *tx) promote(r *Rotation) {
	name := ObjSecret(r.Vault, r.Path)
	head := *find[Secret](t, name)
	head.Previous, head.Current, head.Pending = head.Current, head.Pending, 0
	head.Changed = t.index
	t.put(name, &head)
	r.Attempt.Promoted = t.time
	t.promoteRecipients(r)
	t.emit(Event{Kind: EventPromoted, Vault: r.Vault, Path: r.Path, Version: head.Current})
}

// canRetire says whether the old value may go now, and why.
func (t *tx) canRetire(r *Rotation) (why string, due bool) {
	if r.Attempt.Old == 0 {
		return "there is no old value", true
	}
	if e := find[exposure](t, objExposure(r.Vault, r.Path)); e.skipsGrace(r) {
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

// CanRetire says whether the old value of a promoted attempt may go, and why. now is cluster time,
// and behind is how many consumers still use an older version. End dates can keep the value longer
// (Store.PromisedUntil).
func CanRetire(r *Rotation, now int64, behind int) (why string, due bool) {
	a := &r.Attempt
	switch {
	case a.Old == 0:
		return "there is no old value", true
	case now < a.Promoted+r.Grace:
		return "", false
	case !r.Wait:
		return "the grace is over", true
	case behind == 0:
		return allMoved, true
	case now >= a.Promoted+r.Deadline:
		return fmt.Sprintf("the deadline has passed; consumers that still use an older version: %d", behind), true
	}
	return "", false
}

// retire takes the old value out of use. Its version is deleted, which can be taken back. Where the
// rotation says so, the tokens of lagging consumers and the leases made with the old value are
// revoked.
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
	principals := map[string]bool{}
	for _, c := range t.laggingConsumers(r.Vault, r.Path, r.Attempt.Version) {
		if !principals[c.Principal] {
			t.revokeTokens(c.Principal)
		}
		principals[c.Principal] = true
	}
	t.revokeLeasesOfAdmin(r.Vault, r.Path, r.Attempt.Old)
	return fmt.Sprintf("revoked: tokens of principals: %d, and the leases made with version %d", len(principals), r.Attempt.Old)
}

// endAttempt keeps a record of the attempt and ends it. A promoted version stays current. A pending
// one is destroyed if the attempt was given up, and kept if it was dropped, because the server may
// have that value.
func (t *tx) endAttempt(r *Rotation, state RotationState, detail string) {
	a := r.Attempt
	name := ObjSecret(r.Vault, r.Path)
	head := *find[Secret](t, name)
	if head.Pending != 0 && state == RotationGivenUp {
		object := objVersion(r.Vault, r.Path, head.Pending)
		v := *find[storedVersion](t, object)
		v.Destroyed = true
		t.put(object, &v)
		t.dropData(r.Vault, r.Path, head.Pending)
	}
	head.Pending, head.Rotating, head.Changed = 0, false, t.index
	t.put(name, &head)
	t.appendRotationRecord(r, RotationRecord{
		Number: r.Number, ID: a.ID, Version: a.Version, Old: a.Old, Started: a.Started, Promoted: a.Promoted, Ended: t.time,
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
	case !b.GiveUp:
	case b.From == RotationIdle:
		r.Number++
		t.appendRotationRecord(r, RotationRecord{
			Number: r.Number, Started: t.time, Ended: t.time, State: RotationGivenUp, Detail: out.note, Failures: r.Tries,
			Requested: r.Requested,
		})
		r.Requested, r.Reset, r.NextRun, r.Tries, r.RetryAt = false, false, b.NextRun, 0, 0
	case b.From == RotationStaged, b.From == RotationApplied, b.From == RotationVerified:
		r.Attempt.State, r.Attempt.Since, r.Tries, r.RetryAt = RotationGivingUp, t.time, 0, 0
		if b.NextRun != 0 {
			r.NextRun = b.NextRun
		}
	default:
		return reject(CodeInvalid) // a promoted value is never given up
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
	if t.cmd.Term == 0 || n == 0 || n > MaxRefs || len(t.cmd.Audits) != n {
		return reject(CodeInvalid)
	}
	name := ObjRotation(b.Vault, b.Path)
	r := find[Rotation](t, name)
	if r == nil || r.Attempt.ID != b.ID {
		return superseded(name)
	}
	return t.release(b.Refs, make([]Code, n), func(ref Ref) (VersionData, Code) {
		if r.inProgress() && ref == (Ref{b.Vault, b.Path, r.Attempt.Version}) {
			return t.version(ref)
		}
		return t.resolve(ref)
	})
}
