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
