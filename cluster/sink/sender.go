// Package sink carries the audit log to the systems in which security teams look: files, syslog,
// HTTPS, OTLP and S3.
//
// The leader runs one worker for each sink. A worker reads records from the state, gives them to a Sender, and moves the sink's
// replicated cursor some seconds later. After a crash the next leader begins at the cursor, so a receiver gets each record at least
// once. No request waits for a worker.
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

// Kind makes the sender of one kind of sink. It checks the settings and refuses options that it does not know. It must not
// contact the receiver or write anything, because it also checks proposals.
type Kind func(Settings) (Sender, error)

// Settings are what a sender is made of.
type Settings struct {
	Sink       fsm.Sink     // its MAC is checked; Sink.Options.Map() has the options
	Credential secret.Bytes // the content of --credential-file, or empty; wiped after Close

	// Dial is the only way to the network. It refuses addresses that the node's configuration does not allow.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Directories are the absolute paths below which the node's configuration lets sinks write files.
	Directories []string
	// Term gives a Shipper the state and the log. It is nil while a proposal is checked or tried.
	Term *cluster.Term
	// MayArchive says whether a bucket, as https://HOST[:PORT]/BUCKET, may be an archive. nil: each may.
	MayArchive func(bucket string) bool

	shown *sync.Map // see Engine.shown
}

// Sender talks to one receiver. One goroutine uses it, and goes on using it after errors.
type Sender interface {
	// Send returns nil when the receiver has taken the whole batch. ctx has a deadline. People see the errors, so they must not
	// hold the credential. After an error the engine sends the batch again, unless the error wraps ErrRefused.
	Send(ctx context.Context, b Batch) error
	Close() error
}

// Shipper is a Sender that reads the log by itself, because it chooses where its objects end. It gets Send only for tests.
type Shipper interface {
	// Ship stores records from number from on, and returns the number of the first record that it has not stored. That is from
	// if nothing is due yet. until is 0, or the end of a range that an operator wants again: Ship then does not wait for more
	// records, and may go beyond until. After a fail-over, from may lie before what was stored last.
	Ship(ctx context.Context, from, until uint64) (next uint64, err error)
}

// Batch has either records or a checkpoint.
type Batch struct {
	Cluster    string          // the cluster's id, in hex
	Origin     string          // the name of the log, as in checkpoints; a restore changes it
	Records    []Record        // oldest first
	Checkpoint *fsm.Checkpoint // the heartbeat: the newest checkpoint, whose size shows whether records are missing at the end
	Time       int64           // of the heartbeat, Unix milliseconds; the checkpoint of an idle cluster is older
	Test       bool            // from `hizo audit sink test`: Records has only the record of that call
}

// Record is an audit record for a receiver.
type Record struct {
	fsm.AuditRecord
	Part envelope.PrivatePart // address, reason and claims; empty unless the sink has Private set
}

var (
	// ErrRefused says that the receiver will never take this batch, because of its content or size. The engine splits the batch,
	// and skips a record that is refused alone.
	ErrRefused = errors.New("the receiver refuses the records")
	// ErrLost says that the receiver may have lost batches that it took before. The engine goes back one minute.
	ErrLost = errors.New("the receiver may have lost records")
)
