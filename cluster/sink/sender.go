// Package sink streams the audit log to SIEMs and archives: files, syslog, HTTPS, OTLP and S3.
//
// The leader runs one worker per sink. A worker reads records from the state, passes them to a
// Sender, and advances the sink's replicated cursor a few seconds later. After a crash the next
// leader resumes at the cursor, so delivery is at least once. Requests never wait for a worker.
package sink

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Kind creates the sender for one kind of sink. It validates the settings and rejects unknown
// options. It must not contact the receiver or write anything, because it is also used to validate
// proposals.
type Kind func(Settings) (Sender, error)

// Settings is the input for creating a sender.
type Settings struct {
	Sink       fsm.Sink     // the sink, with a verified MAC; Sink.Options.Map() returns its options
	Credential secret.Bytes // the content of --credential-file, or empty; wiped after Close

	// Dial must be used for all connections. It blocks addresses that the node's configuration does
	// not allow.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Directories are the absolute paths below which the node's configuration lets sinks write
	// files.
	Directories []string
	// Term gives a Shipper access to the state and the log. It is nil while a proposal is validated
	// or tested.
	Term *cluster.Term
	// ArchiveAllowed reports whether a bucket, given as https://HOST[:PORT]/BUCKET, is allowed as
	// an archive. If it is nil, all are.
	ArchiveAllowed func(bucket string) bool

	readBacks *sync.Map // see Engine.readBacks
}

// Sender delivers batches to one receiver. It is used by one goroutine, and must stay usable after
// errors.
type Sender interface {
	// Send returns nil once the receiver has accepted the whole batch. ctx has a deadline. Errors
	// are shown to users, so they must not contain the credential. After an error the engine
	// resends the batch, unless the error wraps ErrRejected.
	Send(ctx context.Context, b Batch) error
	Close() error
}

// Shipper is a Sender that reads the log itself, because it chooses its own object boundaries. Its
// Send is called only for tests.
type Shipper interface {
	// Ship stores records starting at sequence number from, and returns the sequence number of the
	// first record that it has not stored. It returns from if nothing is due yet. The parameter
	// until is 0, or the end of a range to resend; in that case Ship does not wait for more
	// records, and may store records past the range. After a failover, Ship may be asked to store
	// records that are already stored.
	Ship(ctx context.Context, from, until uint64) (next uint64, err error)
}

// Batch is the unit of delivery to a receiver. It has either audit records or a checkpoint.
type Batch struct {
	Cluster string   // the cluster's id, in hex
	Origin  string   // the name of the log, as in checkpoints; a restore changes it
	Records []Record // oldest first
	// the heartbeat: the newest checkpoint, whose size shows whether records are missing at the end
	Checkpoint *fsm.Checkpoint
	Time       int64 // time of the heartbeat, Unix milliseconds; an idle cluster's checkpoint is older
	Test       bool  // set by `hizo audit sink test`; Records then has only the audit record of that command
}

// Record is an audit record for a receiver.
type Record struct {
	fsm.AuditRecord
	Part envelope.PrivatePart // address, reason and claims; empty unless the sink has Private set
}

var (
	// ErrRejected means that the receiver will never accept this batch, because of its content or
	// size. The engine splits the batch, and skips a record that is rejected on its own.
	ErrRejected = errors.New("the receiver rejects the records")
	// ErrLost means that the receiver may have lost batches that it had accepted. The engine
	// resends the last minute.
	ErrLost = errors.New("the receiver may have lost records")
)
