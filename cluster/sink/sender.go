// Package sink streams the audit log to SIEMs and archives: files, syslog, HTTPS, OTLP and S3.
//
// A sink is one destination for the audit log. The leader runs one worker per sink, which reads
// audit records from the replicated state and passes them to a Sender. Every few seconds, the
// worker commits its position (the sink's cursor). After a crash the next leader resumes at the
// cursor, so delivery is at least once.
package sink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// Kind creates the sender for one kind of sink. It validates the settings and rejects unknown
// options. It must not contact the receiver or write anything, because it is also called to
// validate sinks that are not approved yet.
type Kind func(Settings) (Sender, error)

// Kinds returns the supported kinds of sinks by their user-visible names.
func Kinds() map[string]Kind {
	return map[string]Kind{
		"file":    NewFile,
		"s3":      NewS3,
		"syslog":  NewSyslog,
		"relp":    NewRELP,
		"https":   NewHTTPS,
		"splunk":  NewSplunk,
		"elastic": NewElastic,
		"loki":    NewLoki,
		"otlp":    NewOTLP,
	}
}

// Settings is the input for creating a sender.
type Settings struct {
	Sink       fsm.Sink     // the sink's stored settings; their MAC has been verified
	Credential secret.Bytes // the content of --credential-file, or empty; wiped after Close

	// Dial must be used for all connections. It blocks addresses that the node's configuration does
	// not allow.
	Dial outbound.DialFunc
	// Directories are the absolute paths below which the node's configuration lets sinks write
	// files.
	Directories []string
	// Term gives a Shipper access to the replicated state and lets it commit records. It is nil if
	// the sender is created only to validate or test a sink.
	Term *cluster.Term
	// ArchiveAllowed reports whether a bucket, given as https://HOST[:PORT]/BUCKET, is allowed as
	// an archive. If the function is nil, every bucket is allowed.
	ArchiveAllowed func(bucket string) bool
	// ArchiveRole returns the role with which the node writes to an archive bucket that has no
	// credential. It returns nil unless the node's configuration lists the bucket, so that API users
	// can't direct the role to other buckets or servers. The function may be nil.
	ArchiveRole func(bucket string) s3.Role

	readBacks *sync.Map // the latest verification result of each archive, shared with the Engine
}

// onlyOptions returns the sink's options. It returns an error if any option is not listed in
// `known`.
func onlyOptions(s Settings, known ...string) (map[string]string, error) {
	options := s.Sink.Options.Map()
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("this sink has no option %q, only %s", name, strings.Join(known, ", "))
		}
	}
	return options, nil
}

// Sender delivers batches to one receiver. It is used by one goroutine, and must stay usable after
// errors.
type Sender interface {
	// Send returns nil once the receiver has accepted the whole batch. ctx has a deadline. Errors
	// are shown to users, so they must not contain the credential. The engine resends the batch
	// after any error except ErrRejected.
	Send(ctx context.Context, b Batch) error
	Close() error
}

// Shipper is a Sender that reads the audit log itself, instead of being given batches. Its Send
// method is called only when a user tests the sink.
type Shipper interface {
	// Ship stores audit records starting at the sequence number `from`, and returns the sequence
	// number of the first record that it has not stored. If it is too early to store anything, it
	// returns `from`. After a failover, Ship may be asked to store records that are already stored.
	//
	// The `until` argument is normally 0. For a resend, it is the end of the range to resend. Ship
	// then stores the records without waiting for more, and may also store records past `until`.
	Ship(ctx context.Context, from, until uint64) (next uint64, err error)
}

// Batch is the unit of delivery to a receiver. It has either audit records or a checkpoint.
type Batch struct {
	Cluster string   // the cluster's id, in hex
	Origin  string   // the audit log's name, as it appears in checkpoints; changes when a backup is restored
	Records []Record // oldest first; an audit record with several parts is split into one Record per part
	// Checkpoint is the newest checkpoint of the audit log, sent as a heartbeat. It contains the
	// number of records in the log, so the receiver can tell whether it is missing any.
	Checkpoint *fsm.Checkpoint
	Time       int64 // when the heartbeat was sent, in Unix milliseconds; the checkpoint may be older
	Test       bool  // set by `hizo audit sink test`; Records then has only the audit record of that command
}

// Record is an audit record for a receiver.
type Record struct {
	fsm.AuditRecord
	// Part holds the decrypted confidential fields of the record: the client's address, reason and
	// claims. It is filled only if Sink.Private is set.
	Part envelope.PrivatePart
}

var (
	// ErrRejected means that the receiver will never accept this batch, because of its content or
	// size. The engine then splits the batch to find the offending record, and skips that record.
	ErrRejected = errors.New("the receiver rejects the records")
	// ErrLost means that the receiver may have lost batches that it had accepted. The engine then
	// resends the records that it sent in the last minute, but each record at most twice.
	ErrLost = errors.New("the receiver may have lost records")
)
