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
	"github.com/hizo/hizo/fsm"
)

// An object ends at the last checkpoint within both limits, or at the first checkpoint if none is.
const (
	objectSpan  = time.Hour
	objectBytes = 64 << 20
)

const (
	endLineBytes = 256  // room for the last line of an export
	measureFirst = 4096 // so many records wait before their size is looked at
	overlapLook  = 256  // so many objects are looked at to find those that hold a record
)

// objectStore keeps objects, and never replaces one: a directory or a bucket.
type objectStore interface {
	// put stores what write writes, and returns the version id, if there is one. It may call write several times.
	put(ctx context.Context, name string, write func(io.Writer) error) (version string, err error)
	open(ctx context.Context, o fsm.ArchiveObject) (io.ReadCloser, error)
	// trial finds out whether the store does what the sink's settings need.
	trial(ctx context.Context) error
	// keeps returns an error unless the object may be the only copy of its records.
	keeps(ctx context.Context, o fsm.ArchiveObject) error
	Close() error
}

// archiver stores the log as objects that can be verified offline. If its sink is an archive, it also prunes the log (archive_prune.go).
// No object is ever held in memory. A crash between storing an object and recording it leaves a second object with the same records.
type archiver struct {
	objectStore
	sink fsm.Sink
	term *cluster.Term

	measureAt uint64    // the next object is not expected to be full before the log has this size
	tried     time.Time // cluster time of the last trial that passed
	shown     *sync.Map // see Engine.shown
	// unrecorded is stored, but the state does not know it yet. A second copy could not be deleted before its lock ends.
	unrecorded *fsm.ArchiveObject
}

func newArchiver(s Settings, store objectStore) (Sender, error) {
	if s.Sink.Archive && s.Sink.LockFor == 0 {
		return nil, errors.New("say how long the objects of an archive are locked, for example --lock-for 365d")
	}
	return &archiver{objectStore: store, sink: s.Sink, term: s.Term, shown: cmp.Or(s.shown, new(sync.Map))}, nil
}

// Send runs the trial.
func (a *archiver) Send(ctx context.Context, _ Batch) error { return a.trial(ctx) }

// Ship implements Shipper. It prunes only when no object is due, so a fault in an old object never keeps new records from the archive.
func (a *archiver) Ship(ctx context.Context, from, until uint64) (uint64, error) {
	store := a.term.Store()
	if stored := objectsWith(store, a.sink, from); until == 0 && len(stored) > 0 {
		a.unrecorded = nil // a proposal of unknown outcome has committed
		return stored[0].To, nil
	}
	if a.unrecorded != nil && a.unrecorded.From == from {
		return a.record(ctx)
	}
	to, err := a.due(from, until)
	if err != nil {
		return from, err
	}
	if to == from {
		return from, a.prune(ctx)
	}
	cl, _ := store.Cluster()
	o := fsm.ArchiveObject{Sink: a.sink.ID, From: from, To: to, Name: audit.ObjectName(cluster.OriginOf(cl), from, to)}
	o.Version, err = a.put(ctx, o.Name, func(w io.Writer) error {
		out, signed := bufio.NewWriterSize(w, 64<<10), from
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
	return a.record(ctx)
}

// record commits the unrecorded object, and returns what Ship returns.
func (a *archiver) record(ctx context.Context) (uint64, error) {
	o := a.unrecorded
	if _, err := a.term.Propose(ctx, o); err != nil {
		return o.From, err
	}
	a.unrecorded = nil
	return o.To, nil
}

// due returns the end of the object that begins at from, or from if the object has to wait for more records.
func (a *archiver) due(from, until uint64) (uint64, error) {
	store := a.term.Store()
	latest, _ := store.LatestCheckpoint()
	if latest.Size <= from {
		return from, nil
	}
	begins, err := recordTime(store, from)
	if err != nil {
		return from, err
	}
	// The age is negative after a wrong clock was corrected.
	now := until > 0 || a.term.Now().Sub(begins).Abs() >= objectSpan
	if !now && latest.Size < max(a.measureAt, from+measureFirst) {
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

// byteCount counts what is written to it.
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

// objectsWith returns the objects of a sink that hold a record.
func objectsWith(store *fsm.Store, s fsm.Sink, seq uint64) (found []fsm.ArchiveObject) {
	looked := 0
	for o := range store.ArchiveObjects(s.ID, seq) {
		if o.From <= seq {
			found = append(found, o)
		}
		if looked++; looked == overlapLook {
			break
		}
	}
	return found
}
