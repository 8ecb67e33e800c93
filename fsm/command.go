package fsm

import "github.com/hizo/hizo/fsm/internal/auditlog"

// EntryFormat is the format of Entry that this build writes.
const EntryFormat = 2

// Entry is one entry of the Raft log. It has the records that the leader gathered for one commit.
type Entry struct {
	Time    int64    // cluster time proposed by the leader, Unix milliseconds
	Records [][]byte // each an encoded Command; a record that can't be decoded doesn't affect the others
}

// CommandFormat is the format of Command that this build writes.
const CommandFormat = 2

// Command is one record of an entry. The proposer supplies all random values and clock readings, so
// that Apply is deterministic.
type Command struct {
	Principal   string   // "user/alice", "workload/train", "node/n1", "anonymous"
	Request     [16]byte // UUIDv7 (RFC 9562), by which a retry is recognized; zero for commands that are not remembered
	Fingerprint []byte   // of the request, keyed; the same id with another fingerprint is an error
	Term        uint64   // if not 0, the command is rejected in another term, so that a deposed leader changes nothing
	Reads       []Read   // objects that the decision depended on; if one has changed, the result is CodeSuperseded
	Audits      []Audit  // one audit record each; for ReadVersions one for each reference, in order
	Body        Body     // what the command does; nil: it only leaves its audit records
}

// storedCommand is a Command as it is encoded.
type storedCommand struct {
	Kind        uint16
	Principal   string
	Request     [16]byte
	Fingerprint []byte
	Term        uint64
	Reads       []Read
	Audits      []Audit
	Body        []byte // with its own leading format byte
}

// Read names an object that a decision depended on, and the index of its last change (0: it was
// absent).
type Read struct {
	Object string // see object.go
	Index  uint64
}

// Decision is how the proposer decided a request.
type Decision = auditlog.Decision

// Decisions.
const (
	Allowed Decision = 1
	Denied  Decision = 2
	Failed  Decision = 3 // the caller was not authenticated, or the request was refused before a decision
)

// Audit is an audit record as far as the proposer knows it. Apply adds number, time, version and
// outcome.
type Audit struct {
	Action     string // as policies name it, for example "reveal"
	Resource   string // "vault/path", "user/alice", …
	Decision   Decision
	Policies   []string // the deciding policies
	Detail     string   // more for people to read, for example a new member's public key; holds no secret
	Count      uint32   // how many attempts this record stands for; 0 means 1
	Generation uint32   // key generation of Private; 0: encrypted to the audit public key, or empty
	Private    []byte   // private part: ciphertext of the client's address, claims, reason and request id
}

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
