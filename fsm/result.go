package fsm

import "github.com/hizo/hizo/fsm/internal/auditlog"

// Code says how Apply decided a command.
type Code = auditlog.Code

// Codes. Numbers are part of the audit format.
const (
	CodeOK            Code = 1
	CodeSuperseded    Code = 2 // something that the decision depended on has changed; the proposer decides again
	CodeRequestReused Code = 3 // the request id was used for another request
	// the request id is too old to be remembered; whether the request took effect is unknown
	CodeRequestExpired       Code = 4
	CodeNotFound             Code = 5
	CodeExists               Code = 6
	CodeConflict             Code = 7 // for SecretPut: CAS doesn't match; Result.Version is the current version
	CodeDeleted              Code = 8
	CodeDestroyed            Code = 9
	CodeExpired              Code = 10 // a token or one-time credential has expired
	CodeUsed                 Code = 11 // a one-time credential was used before
	CodeInvalid              Code = 12
	CodeLastSecurityEngineer Code = 13
	CodeKeyExhausted         Code = 14 // the vault's key must be rotated first (MaxWraps)
	CodeSealed               Code = 15
	CodeFenced               Code = 16 // the command is of another term
	CodeClock                Code = 17 // the entry's time is too far ahead; ClockJump must come first
	CodeDenied               Code = 18
	CodeInitialised          Code = 19
	CodeLimit                Code = 20
	CodeRotating             Code = 21 // a rotation of the secret is under way
	CodeLevel                Code = 22 // the cluster's feature level, or a member's build, is too low
)

// Result is the outcome of one command.
type Result struct {
	Code      Code
	Index     uint64 // Raft index at which it took effect; for a retry, that of the first attempt
	Time      int64  // cluster time
	Version   uint32 // of the secret: the version that was written, or the current one with CodeConflict
	Audit     uint64 // number of the first audit record
	Duplicate bool   // the command was a retry
	Changed   string // with CodeSuperseded: the object that has changed
	Value     any    // for example []VersionData for ReadVersions; the command's type says what
}
