package fsm

import "github.com/hizo/hizo/fsm/internal/auditlog"

// EntryFormat is the format of Entry that this build writes.
const EntryFormat = 2

// Entry is one Raft log entry: a batch of at most MaxRecords commands that commit together.
type Entry struct {
	Time    int64    // cluster time proposed by the leader, Unix milliseconds
	Records [][]byte // encoded Commands; one that cannot be decoded does not affect the others
}

// CommandFormat is the format of Command that this build writes.
const CommandFormat = 2

// Command is one record of an entry. The proposer supplies all random values and clock readings, so
// that Apply is deterministic.
type Command struct {
	Principal   string   // "user/alice", "workload/train", "node/n1", "anonymous"
	Request     [16]byte // UUIDv7 (RFC 9562) that identifies retries; zero disables deduplication
	Fingerprint []byte   // keyed hash of the request; a mismatch on retry gives CodeRequestReused
	Term        uint64   // if not 0, the only Raft term in which the command is accepted; fences deposed leaders
	Reads       []Read   // objects that the decision depended on; if one has changed, the result is CodeSuperseded
	Audits      []Audit  // audit records to write; for ReadVersions, one per reference, in order
	Body        Body     // the operation; nil: only write the audit records
}

// storedCommand is the wire form of a Command.
type storedCommand struct {
	Kind        uint16
	Principal   string
	Request     [16]byte
	Fingerprint []byte
	Term        uint64
	Reads       []Read
	Audits      []Audit
	Body        []byte // encoded body, starting with its own format byte
}

// Read names an object that a decision depended on, and the index of its last change (0: it was
// absent).
type Read struct {
	Object string // key of the object; see object.go
	Index  uint64
}

// Decision is the proposer's authorization decision: Allowed, Denied or Failed.
type Decision = auditlog.Decision

// Authorization decisions.
const (
	Allowed Decision = 1
	Denied  Decision = 2
	Failed  Decision = 3 // the caller was not authenticated, or the request was rejected before a decision
)

// Audit is the proposer's part of an audit record. Apply adds the number, time, version and
// outcome.
type Audit struct {
	Action     string // action name as used in policies, such as "reveal"
	Resource   string // "vault/path", "user/alice", …
	Decision   Decision
	Policies   []string // policies that determined the decision
	Detail     string   // human-readable, for example a new member's public key; never contains a secret
	Count      uint32   // number of attempts that this record represents; 0 means 1
	Generation uint32   // key generation of Private; 0: encrypted to the audit public key, or empty
	Private    []byte   // private part: ciphertext of the client's address, claims, reason and request id
}

// Code is the result of applying a command.
type Code = auditlog.Code

// Result codes. The numbers are part of the audit format.
const (
	CodeOK            Code = 1
	CodeSuperseded    Code = 2 // an object in the read set has changed; the proposer must decide again
	CodeRequestReused Code = 3 // the request ID was already used for a different request
	// CodeRequestExpired means that the request ID is older than RequestRetention, so it is unknown
	// whether the request took effect.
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
	CodeFenced               Code = 16 // the command was proposed in another Raft term
	CodeClock                Code = 17 // the entry's time is too far ahead; ClockJump must come first
	CodeDenied               Code = 18
	CodeInitialized          Code = 19
	CodeLimit                Code = 20
	CodeRotating             Code = 21 // a rotation of the secret is in progress
	CodeLevel                Code = 22 // the cluster's feature level, or a member's build, is too low
)

// Result is the outcome of one command.
type Result struct {
	Code      Code
	Index     uint64 // Raft index at which the command took effect; for a retry, the original index
	Time      int64  // cluster time
	Version   uint32 // secret version that was written; with CodeConflict, the current version
	Audit     uint64 // number of the first audit record
	Duplicate bool   // the command was a retry
	Changed   string // with CodeSuperseded: the object that has changed
	Value     any    // depends on the command, for example []VersionData for ReadVersions
}
