package fsm

// A rotation changes the value of a secret together with its server. The state holds its schedule
// and, while one is under way, the attempt. Each step of an attempt is a record of the log, so a
// new leader reads here what has been done and goes on.
//
//	          target.Stage        Apply           Verify                        grace        Retire
//	(idle) ───────────────> staged ────> applied ────> verified ──> promoted ──────> retiring ────> (idle)
//	                          │             │   ^          │
//	                          └─────────────┴───┼──────────┘ the server refuses permanently
//	                                        giving up ──────> (idle), the new value destroyed
//
// The first record stores the new value, encrypted, before anything changes at the server. The
// value of an attempt never changes afterwards. So a call that is made twice, or arrives late, sets
// what the server has already. After a crash the next leader repeats the step: every step can be
// repeated within one attempt.
//
// On disk:
//
//	rotation/ vault / path                    Rotation
//	rotated/  vault / path NUL be32(number)   RotationRecord, the newest MaxRotationRecords
//	rotations                                 changeMark: the last change to any schedule by a person

// Limits of rotations. They are replicated behavior, as those in limits.go.
const (
	MaxRotationOptions = 32   // options of one target
	MaxRotationOption  = 8192 // bytes of one option: room for two certificates
	MaxRotationText    = 1024 // bytes of the message of a failure
	MaxRotationRecords = 50   // ended attempts that are kept of one secret
)

// RotationState says which steps of an attempt are done. Numbers are part of the log format.
type RotationState uint8

// States of an attempt. The last three appear in records of ended attempts only.
const (
	RotationIdle     RotationState = 0
	RotationStaged   RotationState = 1 // the new value is pending
	RotationApplied  RotationState = 2 // the server has the new value
	RotationVerified RotationState = 3 // the new value logs in
	RotationPromoted RotationState = 4 // the new value is current; the old one is still valid
	RotationRetiring RotationState = 5 // the old value may go
	RotationGivingUp RotationState = 6 // the server permanently rejects the new value
	RotationRetired  RotationState = 7 // finished
	RotationGivenUp  RotationState = 8 // ended without a new value
	RotationDropped  RotationState = 9 // ended, and nobody knows which value the server has: both are kept
)

// Rotation is the schedule of one secret and its attempt.
type Rotation struct {
	Vault, Path string

	// What a person set. The MAC covers it, because it decides where values are sent.
	Target       string // "postgresql", "command", …
	Options      TargetOptions
	Every        int64 // ms
	Cron         string
	Zone         string
	Window       string
	Grace        int64 // ms for which the old value stays valid at least
	Wait         bool  // also until no consumer uses the old version
	Deadline     int64 // ms after which Wait ends, even if consumers still use the old version
	RevokeIssued bool  // with the old value, revoke the leases made with it and the tokens of lagging consumers
	By           string
	MAC          []byte

	Paused    bool
	Requested bool  // a person asked for an attempt now
	NextRun   int64 // cluster time of the next attempt

	Number   uint32 // attempts begun so far
	Attempt  RotationAttempt
	Tries    uint32 // failed tries of the present step
	RetryAt  int64  // when the next try may begin
	Failure  string // message of the last failed try; holds no secret value
	FailedAt int64
	Created  int64
	Changed  uint64

	Reset bool // the attempt that is requested or under way does not prove the current value
}

// Stuck reports whether an attempt is under way whose last try has failed. A SecretPut ends such an
// attempt.
func (r *Rotation) Stuck() bool {
	return r.Attempt.State == RotationGivingUp || r.inProgress() && r.Tries > 0
}

// RotationAttempt is the attempt under way. Without one, State is RotationIdle.
type RotationAttempt struct {
	ID        [16]byte
	State     RotationState
	Version   uint32 // the new version
	Old       uint32 // the version that was current when the attempt began; 0: none
	Started   int64
	Since     int64 // when State began
	Promoted  int64
	Failures  uint32
	Requested bool   // a person asked for it, not the schedule
	Why       string // in state RotationRetiring: why the old value may go
}

// Pending reports whether the attempt has a new value that is not current.
func (a *RotationAttempt) Pending() bool {
	return a.State != RotationIdle && a.State != RotationPromoted && a.State != RotationRetiring
}

// RotationRecord is an attempt that ended.
type RotationRecord struct {
	Number       uint32
	ID           [16]byte
	Version, Old uint32
	Started      int64
	Promoted     int64
	Ended        int64
	State        RotationState // RotationRetired, RotationGivenUp or RotationDropped
	Detail       string        // why the old value went, or what went wrong
	Failures     uint32
	Requested    bool
}

// MACDomain implements MACed.
func (Rotation) MACDomain() string { return "hizo/mac/rotation/1" }

// MACBody implements MACed. It covers what a person set. It leaves out how far an attempt has come:
// editing that on a disk can only make the leader repeat or skip a step, and reveals no value.
func (r Rotation) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Path).text(r.Target).options(r.Options).
		number(uint64(r.Every)).text(r.Cron).text(r.Zone).text(r.Window).number(uint64(r.Grace)).flag(r.Wait).
		number(uint64(r.Deadline)).flag(r.RevokeIssued).text(r.By)
}

// RotationSet stores the schedule of a secret. An attempt that is under way continues with the new
// settings.
type RotationSet struct{ Rotation Rotation }

// RotationDelete removes a schedule. While an attempt is under way this takes Force. The new value
// then stays as a version that is not current, because the server may have it already.
type RotationDelete struct {
	Vault, Path string
	Force       bool
}

// RotationPause stops new attempts, or allows them again from NextRun on.
type RotationPause struct {
	Vault, Path string
	Paused      bool
	NextRun     int64
}

// RotationRun asks for an attempt now. Result.Version is the number of that attempt, or of the one
// under way.
type RotationRun struct{ Vault, Path string }

// RotationReset is RotationRun for an attempt that does not prove the current value. The result is
// CodeRotating if an attempt is under way.
type RotationReset struct{ Vault, Path string }

// RotationBegin begins an attempt and stores its value as a pending version. Version must be the
// path's next number. This and the commands below come from the leader and carry its term.
type RotationBegin struct {
	Vault, Path string
	ID          [16]byte
	Version     uint32
	Old         uint32 // the current version, which the new value was made from
	NextRun     int64
	Data        EncryptedValue
}

// RotationStep records that a step is done, which took the attempt from one state to the next.
type RotationStep struct {
	Vault, Path string
	ID          [16]byte
	From, To    RotationState
}

// RotationFail records a failed try. With a zero ID no attempt has begun: making the new value
// failed.
type RotationFail struct {
	Vault, Path string
	ID          [16]byte
	From        RotationState
	Message     string // holds no secret value
	RetryAt     int64
	GiveUp      bool  // trying again will not help
	NextRun     int64 // with GiveUp: when the next attempt is due. During an attempt 0 changes nothing
}

// RotationUse releases the values that the present step needs at the server. Result.Value is
// []VersionData in the order of Refs. Each release has its audit record. A pending version is
// released to its own attempt only.
type RotationUse struct {
	Vault, Path string
	ID          [16]byte
	Refs        []Ref
}

func (o *Rotation) changed() uint64 { return o.Changed }

// ObjRotation returns the key "rotation/VAULT/PATH" of the rotation of a secret.
func ObjRotation(vault, path string) string { return "rotation/" + vault + "/" + path }

// ObjRotations changes when a person changes any schedule.
const ObjRotations = "rotations"

func objRotated(vault, path string, number uint32) string {
	return rotatedPrefix(vault, path) + string(be32(number))
}

func rotatedPrefix(vault, path string) string { return "rotated/" + vault + "/" + path + "\x00" }

// Rotation returns the rotation of a secret.
func (s *Store) Rotation(vault, path string) (Rotation, bool) {
	return read[Rotation](s, ObjRotation(vault, path))
}

// Rotations lists all rotations by vault and path.
func (s *Store) Rotations() []Rotation { return list[Rotation](s, "rotation/") }

// RotationHistory lists the ended attempts of a secret, oldest first.
func (s *Store) RotationHistory(vault, path string) []RotationRecord {
	return list[RotationRecord](s, rotatedPrefix(vault, path))
}
