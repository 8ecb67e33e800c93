package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"
)

// A rotation changes a secret both in Hizo and on the target server, such as a database, that
// accepts the secret. The state holds the schedule and the current attempt. Each step of an attempt
// is committed to the Raft log, so a new leader can resume the attempt.
//
//	          target.Stage        Apply           Verify                        grace        Retire
//	(idle) ───────────────> staged ────> applied ────> verified ──> promoted ──────> retiring ────> (idle)
//	                          │             │   ^          │
//	                          └─────────────┴───┼──────────┘ the server rejects permanently
//	                                        abandoning ─────> (idle), the new value destroyed
//
// The first command of an attempt stores the new value, encrypted, before anything changes on the
// server. The value stays the same throughout the attempt, so a duplicate or delayed call to the
// server only sets the same value again. Every step is therefore idempotent, and the next leader
// can repeat it after a crash.
//
// On disk:
//
//	rotation/ vault / path                    Rotation
//	rotated/  vault / path NUL be32(number)   RotationRecord; only the newest MaxRotationRecords are kept
//	rotations                                 changeMark, updated when a user changes any schedule

// Limits of rotations. Like those in limits.go, they must be the same on all nodes.
const (
	MaxRotationOptions = 32   // maximum options per rotation target
	MaxRotationOption  = 8192 // maximum bytes per option; enough for two certificates
	MaxRotationText    = 1024 // maximum bytes in a failure message
	MaxRotationRecords = 50   // finished attempts retained per secret
)

// MaxRotationBytes is the maximum total Rotation.Size, because the leader keeps all rotations in
// memory.
const MaxRotationBytes = 64 << 20

// RotationState is the progress of a rotation attempt. The numbers are part of the log format.
type RotationState uint8

// States of a rotation attempt. The last three appear only in the records of finished attempts.
const (
	RotationIdle       RotationState = 0
	RotationStaged     RotationState = 1 // the new value is stored in Hizo as a pending version
	RotationApplied    RotationState = 2 // the new value was set on the target server
	RotationVerified   RotationState = 3 // a login with the new value succeeded
	RotationPromoted   RotationState = 4 // the new value is the current version; the old value is still valid
	RotationRetiring   RotationState = 5 // the old value can now be revoked on the target server
	RotationAbandoning RotationState = 6 // the target server rejected the new value with a permanent error
	RotationRetired    RotationState = 7 // completed; the old value is retired
	RotationAbandoned  RotationState = 8 // abandoned; the old value remains current
	// RotationDropped means that the attempt was given up without knowing which value the target
	// server uses. Both the old and the new value are kept.
	RotationDropped RotationState = 9
)

// Rotation holds the rotation schedule of one secret and the attempt in progress.
type Rotation struct {
	Vault, Path string

	// The following fields are configured by the user. The MAC covers them, because they determine
	// where secret values are sent.
	Target  string // type of target, such as "postgresql" or "command"
	Options TargetOptions
	Every   int64 // interval between rotations, in ms
	Cron    string
	Zone    string
	Window  string
	// minimum time in ms for which the old value stays valid after the new value becomes current
	Grace int64
	Wait  bool // also keep the old value valid until no registered consumer uses it
	// Deadline is the maximum time to wait for consumers if the `Wait` field is set, in ms. After
	// this time, the old value is retired even if consumers still use it.
	Deadline int64
	// RevokeIssued makes the rotation revoke dependent credentials when it retires the old value.
	// These are the leases that were created with the old value, and the tokens of consumers that
	// still use the old value.
	RevokeIssued bool
	By           string
	MAC          []byte

	Paused    bool
	Requested bool  // a user requested an immediate rotation
	NextRun   int64 // cluster time of the next attempt

	Number   uint32 // number of attempts started so far
	Attempt  RotationAttempt
	Tries    uint32 // number of times the current step has failed
	RetryAt  int64  // earliest time at which the failed step is retried
	Failure  string // error message of the last failure; never contains a secret value
	FailedAt int64
	Created  int64
	Changed  uint64

	Reset bool // the attempt skips the check that the current value works; see RotationReset

	// OneValue means that the account on the target server accepts only one value at a time.
	// Setting the new value therefore invalidates the old one. The leader derives OneValue from
	// Target and Options.
	OneValue bool

	DryRunFailure string // why the last dry run failed; see RotationTested
	DryRunAt      int64  // cluster time of that failure
}

// Size estimates the bytes that the rotation takes in the leader's memory. It depends only on the
// settings.
func (r *Rotation) Size() int {
	return 1024 + 2*(len(r.Vault)+len(r.Path)) + len(r.Cron) + len(r.Zone) + len(r.Window) +
		32*len(r.Options) + r.Options.Size()
}

// RotationOverdueAfter is how late a rotation must be to count as overdue. It is longer than normal
// delays, such as a leader change or a server restart.
const RotationOverdueAfter = 15 * time.Minute

// Overdue reports whether the next scheduled rotation is more than RotationOverdueAfter late at
// cluster time `now`. A paused or running rotation is never overdue.
func (r *Rotation) Overdue(now int64) bool {
	return !r.inProgress() && !r.Paused && r.NextRun > 0 && now-r.NextRun > millis(RotationOverdueAfter)
}

// Stuck reports whether a rotation attempt is in progress and its current step has failed. Writing
// the secret with SecretPut aborts such an attempt.
func (r *Rotation) Stuck() bool {
	return r.Attempt.State == RotationAbandoning || r.inProgress() && r.Tries > 0
}

// RotationAttempt is the rotation attempt in progress. If there is none, State is RotationIdle.
type RotationAttempt struct {
	ID        [16]byte
	State     RotationState
	Version   uint32 // number of the new secret version
	Old       uint32 // secret version that was current when the attempt began; 0 if there was none
	Started   int64
	Since     int64 // when the attempt entered its current state
	Applied   int64
	Verified  int64
	Promoted  int64
	Failures  uint32
	Requested bool   // the attempt was requested by a user rather than scheduled
	Why       string // reason why the old value can be revoked; set in the RotationRetiring state
}

// Pending reports whether the attempt has created a new secret version that is not the current
// version yet.
func (a *RotationAttempt) Pending() bool {
	return a.State != RotationIdle && a.State != RotationPromoted && a.State != RotationRetiring
}

// RotationRecord describes a finished rotation attempt.
type RotationRecord struct {
	Number       uint32
	ID           [16]byte
	Version, Old uint32
	Started      int64
	Applied      int64
	Verified     int64
	Promoted     int64
	Ended        int64
	State        RotationState // RotationRetired, RotationAbandoned or RotationDropped
	Detail       string        // the reason for retiring the old value, or the error if the attempt failed
	Failures     uint32
	Requested    bool
}

// MACDomain implements MACed.
func (Rotation) MACDomain() string { return "hizo/mac/rotation/1" }

// MACBody implements MACed. It covers the settings that the user configured, but not the progress
// of the current attempt. Tampering with the progress cannot reveal a secret value. It can only
// make the leader repeat or skip a step.
func (r Rotation) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Path).text(r.Target).options(r.Options).
		number(uint64(r.Every)).text(r.Cron).text(r.Zone).text(r.Window).number(uint64(r.Grace)).flag(r.Wait).
		number(uint64(r.Deadline)).flag(r.RevokeIssued).text(r.By)
}

// RotationSet stores the rotation schedule of a secret. An attempt that is in progress continues
// with the new settings.
type RotationSet struct {
	Rotation Rotation
	// Base, if set, is the MAC of the stored settings from which Rotation was derived. The result
	// is CodeSuperseded if they have changed since. An unchanged schedule keeps its next run.
	Base []byte
}

// RotationDelete removes a secret's rotation schedule. If the secret is being rotated, Force must
// be set. The new value of the interrupted rotation is then kept as a non-current version, because
// the target server may already be using it.
type RotationDelete struct {
	Vault, Path string
	Force       bool
}

// RotationPause pauses a rotation if Paused is true, so that no new attempts start. Otherwise it
// resumes the rotation, and schedules the next attempt for NextRun.
type RotationPause struct {
	Vault, Path string
	Paused      bool
	NextRun     int64
}

// RotationRun requests that a secret is rotated now. Result.Version is the sequence number of the
// requested rotation attempt. If an attempt is already in progress, it is the number of that
// attempt.
type RotationRun struct {
	Vault, Path string
	// Now requests an emergency rotation (see PrincipalStop). If the attempt in progress has
	// already made its value current, its grace period ends and another attempt follows, because
	// either value may have leaked. Result.Version is then the number of that next attempt.
	Now bool
}

// RotationReset requests an immediate rotation, like RotationRun. However, the rotation does not
// verify that the secret's current value works on the target server. The result is CodeRotating if
// the secret is already being rotated.
type RotationReset RotationRun

// RotationTested records the result of a rotation's dry run. Failure is empty if the dry run
// passed. A stored failure is cleared when the settings change or a rotation succeeds.
//
// MAC is the MAC of the Rotation that was tested. If the settings have changed since the test, the
// result is CodeSuperseded.
type RotationTested struct {
	Vault, Path string
	MAC         []byte
	Failure     string // never contains a secret value
}

func (o *Rotation) changed() uint64 { return o.Changed }

// ObjRotation returns the database key of a secret's rotation, "rotation/VAULT/PATH".
func ObjRotation(vault, path string) string { return "rotation/" + vault + "/" + path }

// ObjRotations is the database key of an object that changes whenever a user changes any rotation
// schedule.
const ObjRotations = "rotations"

func objRotated(vault, path string, number uint32) string {
	return rotatedPrefix(vault, path) + string(be32(number))
}

func rotatedPrefix(vault, path string) string { return "rotated/" + vault + "/" + path + "\x00" }

// Rotation returns the rotation of a secret.
func (s *Store) Rotation(vault, path string) (Rotation, bool) {
	return read[Rotation](s, ObjRotation(vault, path))
}

// Rotations returns all rotations, sorted by vault and path.
func (s *Store) Rotations() []Rotation { return list[Rotation](s, "rotation/") }

// RotationHistory lists the finished rotation attempts of a secret, oldest first.
func (s *Store) RotationHistory(vault, path string) []RotationRecord {
	return list[RotationRecord](s, rotatedPrefix(vault, path))
}

// inProgress reports whether an attempt is in progress.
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
		if o.Name == "admin" && o.Value != "" && !strings.HasPrefix(o.Value, r.Vault+"/") {
			return reject(CodeInvalid)
		}
	}
	if find[Vault](t, ObjVault(r.Vault)) == nil {
		return reject(CodeNotFound)
	}
	r.Number, r.Attempt, r.Paused, r.Requested, r.Created = 0, RotationAttempt{}, false, false, t.time
	r.Tries, r.RetryAt, r.Failure, r.FailedAt = 0, 0, "", 0 // the new settings may fix the failure, so retry now
	r.Reset, r.DryRunFailure, r.DryRunAt = false, "", 0
	have := find[Rotation](t, ObjRotation(r.Vault, r.Path))
	if len(b.Base) > 0 {
		if have == nil || !bytes.Equal(have.MAC, b.Base) {
			return superseded(ObjRotation(r.Vault, r.Path))
		}
		if r.Every == have.Every && r.Cron == have.Cron && r.Zone == have.Zone && r.Window == have.Window {
			r.NextRun = have.NextRun
		}
	}
	if have != nil {
		r.Reset = have.Reset
		r.Number, r.Attempt, r.Paused, r.Requested, r.Created = have.Number, have.Attempt, have.Paused,
			have.Requested, have.Created
	}
	t.beginRecipients(r.Vault, r.Path)
	t.touchMark(ObjSecretUses(r.Vault))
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
		out.note = fmt.Sprintf("the running attempt was canceled; version %d is kept", r.Attempt.Version)
		t.endAttempt(&r, RotationDropped, out.note)
		out.versions = []uint32{have.Attempt.Version}
	}
	t.del(ObjRotation(b.Vault, b.Path))
	if t.lookup(objRecipients(b.Vault, b.Path)) != nil {
		t.putRecipients(b.Vault, b.Path, t.recipients(b.Vault, b.Path))
	}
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
	r.RetryAt = 0 // a manual run skips the backoff
	if head := find[Secret](t, ObjSecret(b.Vault, b.Path)); b.Now && head != nil {
		t.put(objExposure(b.Vault, b.Path), &exposure{Through: head.Current, Joined: r.Attempt.Version})
	}
	number := r.Number
	if !r.inProgress() || b.Now && !r.Attempt.Pending() {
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

func (b *RotationTested) apply(t *tx) outcome {
	if len(b.Failure) > MaxRotationText || !utf8.ValidString(b.Failure) {
		return reject(CodeInvalid)
	}
	name := ObjRotation(b.Vault, b.Path)
	have := find[Rotation](t, name)
	if have == nil || !bytes.Equal(have.MAC, b.MAC) {
		return superseded(name)
	}
	r := *have
	r.DryRunFailure, r.DryRunAt = "", 0
	if b.Failure != "" {
		r.DryRunFailure, r.DryRunAt = strings.Clone(b.Failure), t.time
	}
	t.putRotation(&r)
	return done()
}
