package sink

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/internal/stall"
	"github.com/hizo/hizo/fsm"
)

// objectSpan and objectBytes limit the time span and the size of an archive object (one file of
// archived audit records). An object always ends at an audit log checkpoint, normally the last one
// within both limits. If no checkpoint is within the limits, the object extends to the next
// checkpoint.
const (
	objectSpan  = time.Hour
	objectBytes = 64 << 20
)

const (
	endLineBytes = 256 // bytes reserved for the last line of an export
	// minRecordsToMeasure is the number of audit records that must be waiting before the archiver
	// computes the size of the next archive object.
	minRecordsToMeasure = 4096
	maxOverlapScan      = 256 // maximum number of archive objects that objectsWith examines
)

// objectStore is a write-once store for archive objects: a directory or a bucket.
type objectStore interface {
	// put stores the output of the write callback as an object, and returns the object's version
	// ID, if any. It may call write several times.
	put(ctx context.Context, name string, write func(io.Writer) error) (version string, err error)
	open(ctx context.Context, o fsm.ArchiveObject) (io.ReadCloser, error)
	// selfTest checks that the store works, and that it supports the features that the sink is
	// configured to use.
	selfTest(ctx context.Context) error
	// checkDurable returns nil only if the stored object is durable enough to be the only copy of
	// its audit records.
	checkDurable(ctx context.Context, o fsm.ArchiveObject) error
	Close() error
}

// archiver stores the audit log as objects that can be verified offline. If the sink is marked as
// an archive, the archiver also prunes old records from the nodes (archive_prune.go). After a
// crash, the same records may be stored in two objects.
type archiver struct {
	objectStore
	sink fsm.Sink
	term *cluster.Term

	// measureAt is the number of records in the audit log at which the next archive object is
	// expected to reach its size limit, objectBytes.
	measureAt    uint64
	selfTestedAt time.Time // cluster time of the last successful self-test
	readBacks    *sync.Map // the latest verification result of each archive, shared with the Engine
	// unrecorded is an archive object that has been written to the object store, but whose
	// description is not yet committed to the replicated state. A retry commits the description
	// instead of writing a duplicate object.
	unrecorded *fsm.ArchiveObject
}

func newArchiver(s Settings, store objectStore) (Sender, error) {
	if s.Sink.Archive && s.Sink.LockFor == 0 {
		return nil, errors.New("say how long the objects of an archive are locked, for example --lock-for 365d")
	}
	return &archiver{objectStore: store, sink: s.Sink, term: s.Term, readBacks: cmp.Or(s.readBacks, new(sync.Map))}, nil
}

// Send ignores the batch and runs the store's self-test. For an archiver, Send is called only to
// test the sink.
func (a *archiver) Send(ctx context.Context, _ Batch) error {
	_, err := stall.Run(ctx, destination(a.sink), func(ctx context.Context) (any, error) { return nil, a.selfTest(ctx) })
	return err
}

// Ship implements Shipper. It prunes old records only when there is no new object to store, so that
// a pruning failure never delays archiving.
func (a *archiver) Ship(ctx context.Context, from, until uint64) (uint64, error) {
	next, err := stall.Run(ctx, destination(a.sink), func(ctx context.Context) (uint64, error) {
		return a.ship(ctx, from, until)
	})
	return max(next, from), err
}

func (a *archiver) ship(ctx context.Context, from, until uint64) (uint64, error) {
	store := a.term.Store()
	if stored := objectsWith(store, a.sink, from); until == 0 && len(stored) > 0 {
		// The replicated state already lists the object, so an earlier proposal to add it
		// succeeded.
		a.unrecorded = nil
		return stored[0].To, nil
	}
	if a.unrecorded != nil && a.unrecorded.From == from {
		return a.commitObject(ctx)
	}
	to, err := a.objectEnd(from, until)
	if err != nil {
		return from, err
	}
	if to == from {
		return from, a.prune(ctx)
	}
	cl, _ := store.Cluster()
	o := fsm.ArchiveObject{Sink: a.sink.ID, From: from, To: to, Name: audit.ObjectName(cluster.OriginOf(cl), from, to)}
	o.Version, err = a.put(ctx, o.Name, func(w io.Writer) error {
		out, signed := bufio.NewWriterSize(io.MultiWriter(w, stall.Progress(ctx)), 64<<10), from
		part := cluster.Export{From: from, To: to, WithStart: true, Signed: func(cp fsm.Checkpoint) bool {
			signed = cp.Size
			return ctx.Err() == nil
		}}
		if err := part.Write(out, store); err != nil {
			return err
		}
		if signed != to {
			return fmt.Errorf("the object did not reach the checkpoint over %d records", to)
		}
		return out.Flush()
	})
	if err != nil {
		return from, err
	}
	a.measureAt, a.unrecorded = 0, &o
	return a.commitObject(ctx)
}

// commitObject adds a.unrecorded, an object that is already in the object store, to the replicated
// state. It returns the same results as Ship.
func (a *archiver) commitObject(ctx context.Context) (uint64, error) {
	o := a.unrecorded
	if _, err := a.term.Propose(ctx, o); err != nil {
		return o.From, err
	}
	a.unrecorded = nil
	return o.To, nil
}

// objectEnd chooses where the next object ends. The object starts at sequence number `from`, and
// the result is its exclusive end. The result equals `from` if there are not enough records for an
// object yet.
func (a *archiver) objectEnd(from, until uint64) (uint64, error) {
	store := a.term.Store()
	latest, _ := store.LatestCheckpoint()
	if latest.Size <= from {
		return from, nil
	}
	begins, err := recordTime(store, from)
	if err != nil {
		return from, err
	}
	// Use the absolute age, because the age is negative after cluster time has been set back.
	now := until > 0 || a.term.Now().Sub(begins).Abs() >= objectSpan
	if !now && latest.Size < max(a.measureAt, from+minRecordsToMeasure) {
		return from, nil
	}
	part := cluster.Export{From: from, WithStart: true}
	for cp := range store.Checkpoints(from + 1) {
		if part.To > 0 && (time.UnixMilli(cp.Time).Sub(begins) > objectSpan || until > 0 && part.To >= until) {
			break
		}
		part.To = cp.Size
	}
	size, to := byteCount(endLineBytes), from
	part.Signed = func(cp fsm.Checkpoint) bool {
		if size <= objectBytes || to == from {
			to = cp.Size
		}
		return size <= objectBytes
	}
	if err := part.Write(&size, store); err != nil {
		return from, err
	}
	if now || size > objectBytes {
		return to, nil
	}
	a.measureAt = from + (to-from)*objectBytes/uint64(size) + 1
	return from, nil
}

// byteCount is an io.Writer that counts the bytes written to it.
type byteCount int64

func (n *byteCount) Write(p []byte) (int, error) {
	*n += byteCount(len(p))
	return len(p), nil
}

func recordTime(store *fsm.Store, seq uint64) (time.Time, error) {
	leaf, err := store.AuditLeaf(seq)
	if err != nil {
		return time.Time{}, err
	}
	r, err := fsm.ParseLeaf(leaf)
	return time.UnixMilli(r.Time), err
}

// objectsWith returns the sink's archive objects that contain the audit record with sequence number
// seq.
func objectsWith(store *fsm.Store, s fsm.Sink, seq uint64) (found []fsm.ArchiveObject) {
	looked := 0
	for o := range store.ArchiveObjects(s.ID, seq) {
		if o.From <= seq {
			found = append(found, o)
		}
		if looked++; looked == maxOverlapScan {
			break
		}
	}
	return found
}
