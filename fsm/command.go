package fsm

import "github.com/hizo/hizo/fsm/internal/auditlog"

// EntryFormat is the format of Entry that this build writes.
const EntryFormat = 2

// Entry is one Raft log entry: a batch of at most MaxRecords commands that commit together.
type Entry struct {
	Time    int64    // cluster time proposed by the leader, Unix milliseconds
	Records [][]byte // encoded Commands; if one is malformed, the others are still applied
}

// CommandFormat is the format of Command that this build writes.
const CommandFormat = 2

// Command is one operation in a Raft entry. The node that proposes it supplies all random values
// and clock readings, so that Apply is deterministic.
type Command struct {
	Principal string   // the caller, such as "user/alice", "workload/train", "node/n1" or "anonymous"
	Request   [16]byte // request ID (UUIDv7, RFC 9562), used to detect retries; zero disables deduplication
	// Fingerprint is a keyed hash of the request. A command with the same request ID but a
	// different hash fails with CodeRequestReused.
	Fingerprint []byte
	// Term, if nonzero, is the only Raft term in which the command is accepted. It keeps a former
	// leader's command from taking effect.
	Term uint64
	// Reads lists the objects that were read to build the command. If any of them has changed
	// since, the result is CodeSuperseded.
	Reads []Read
	// audit records to write; a ReadVersions command has one for each secret it reads, in order
	Audits []Audit
	Body   Body // the operation; if nil, the command only writes its audit records
	// Attempt increases each time the request is retried. If Kind.NoReplay is set for this command,
	// Apply rejects the command if it has already applied a higher Attempt of the same request.
	Attempt uint64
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
	Attempt     uint64
}

// Read names an object that was read to build a command. Index is the object's version when it was
// read: the Raft index of its last change, or 0 if the object did not exist.
type Read struct {
	Object string // database key of the object; see object.go
	Index  uint64
}

// Decision is the result of authorizing a request: Allowed, Denied or Failed.
type Decision = auditlog.Decision

// Authorization decisions.
const (
	Allowed Decision = 1
	Denied  Decision = 2
	Failed  Decision = 3 // authentication failed, or the request was rejected before it reached authorization
)

// Audit holds the fields of an audit record that the proposing node supplies. Apply adds the
// record's number and time, the secret version and the command's outcome.
type Audit struct {
	Action   string // action name as used in policies, such as "reveal"
	Resource string // target of the action, such as "vault/path" or "user/alice"
	Decision Decision
	Policies []string // policies that determined the decision
	Detail   string   // human-readable details, such as a new member's public key; never contains a secret
	Count    uint32   // number of attempts that this record represents; 0 means 1
	// Generation is the generation of the key that encrypted the Private field. It is 0 if Private
	// is empty or was encrypted to Cluster.AuditPublicKey.
	Generation uint32
	Private    []byte // encrypted part: the client's address, claims, reason and request ID
}

// Code is the result of applying a command.
type Code = auditlog.Code

// These are the result codes. Do not renumber them, because the numbers are stored in audit
// records.
const (
	CodeOK Code = 1
	// an object in Command.Reads has changed; the command must be rebuilt and proposed again
	CodeSuperseded    Code = 2
	CodeRequestReused Code = 3 // the request ID was already used for a different request
	// CodeRequestExpired means that the request ID is older than RequestRetention, so it is unknown
	// whether the request took effect.
	CodeRequestExpired Code = 4
	CodeNotFound       Code = 5
	CodeExists         Code = 6
	// For SecretPut, CodeConflict means that the check-and-set version is wrong. Result.Version
	// then holds the current version.
	CodeConflict             Code = 7
	CodeDeleted              Code = 8
	CodeDestroyed            Code = 9
	CodeExpired              Code = 10 // a token or one-time credential has expired
	CodeUsed                 Code = 11 // a one-time credential was used before
	CodeInvalid              Code = 12
	CodeLastSecurityEngineer Code = 13
	// the vault's key has reached its usage limit (MaxWraps) and must be rotated
	CodeKeyExhausted Code = 14
	CodeSealed       Code = 15
	CodeFenced       Code = 16 // the command was proposed in another Raft term
	// CodeClock means that the Raft entry's time is too far ahead of cluster time. A ClockJump
	// command must advance cluster time first.
	CodeClock       Code = 17
	CodeDenied      Code = 18
	CodeInitialized Code = 19
	CodeLimit       Code = 20
	CodeRotating    Code = 21 // a rotation of the secret is in progress
	// CodeLevel means that the command needs a higher feature level than the cluster has, or a
	// level that some member does not support.
	CodeLevel Code = 22
)

// Result is the outcome of one command.
type Result struct {
	Code      Code
	Index     uint64 // Raft index at which the command took effect; for a retry, that of the first attempt
	Time      int64  // cluster time at which the command was applied
	Version   uint32 // secret version that was written; with CodeConflict, the current version
	Audit     uint64 // sequence number of the command's first audit record
	Duplicate bool   // the command was a retry
	Changed   string // if Code is CodeSuperseded, the key of the object that has changed
	Value     any    // command-specific result, for example []VersionData for ReadVersions
}
