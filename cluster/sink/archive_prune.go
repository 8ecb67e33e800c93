package sink

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/fsm"
)

// ActionPrune is the action of the audit record that says which records the nodes have dropped.
const ActionPrune = "audit.prune"

const (
	trialEvery = 24 * time.Hour
	pruneFor   = 5 * time.Second // after this time, new objects get their turn
	shownFor   = time.Hour       // so long a read-back counts while another archive is waited for
)

// readMark says that an archive has shown its records from the oldest on the nodes to below a number.
type readMark struct {
	changed uint64 // of the sink
	below   uint64
	at      time.Time
}

// CheckLock returns an error if s is an archive whose locks end before the nodes drop its records. keep is in ms; 0: for ever.
func CheckLock(s fsm.Sink, keep int64) error {
	if s.Archive && s.LockFor <= keep {
		return fmt.Errorf("the locks of the archive %s would end before the nodes drop its records: its --lock-for has to be longer than the retention", s.Name)
	}
	return nil
}

// prune drops the records that are older than the retention, one object at a time. It reads each object back just before, so nothing
// rests on what an earlier leader has seen. An error becomes the sink's status and its alert.
func (a *archiver) prune(ctx context.Context) (err error) {
	defer func() {
		if err != nil {
			a.shown.Delete(a.sink.Name)
		}
	}()
	// A range that is sent again may repair the archive, and an error here would hold it up.
	if c := a.term.Store().SinkCursor(a.sink.Name); !a.sink.Archive || c.ResendFrom < c.ResendTo {
		return nil
	}
	if now := a.term.Now(); now.Sub(a.tried).Abs() >= trialEvery {
		if err := a.trial(ctx); err != nil {
			return fmt.Errorf("no records are dropped, because the archive fails its trial: %w", err)
		}
		a.tried = now
	}
	for began := time.Now(); time.Since(began) < pruneFor; {
		dropped, err := a.pruneOldest(ctx)
		if err != nil {
			return fmt.Errorf("no records are dropped: %w", err)
		}
		if !dropped {
			break
		}
	}
	return nil
}

func (a *archiver) pruneOldest(ctx context.Context) (dropped bool, failed error) {
	store := a.term.Store()
	retention, _ := store.Retention()
	first, limit := store.AuditFirst(), store.Time()-retention.Keep
	if err := CheckLock(a.sink, retention.Keep); err != nil {
		return false, err
	}
	if retention.Keep == 0 || first >= store.SinkCursor(a.sink.Name).Next {
		return false, nil
	}
	defer func() {
		if store.AuditFirst() > first { // possibly by another archive, in the middle of this look
			dropped, failed = true, nil
		}
	}()
	oldest, err := recordTime(store, first)
	if err != nil {
		return false, err
	}
	if written, err := store.AuditRetentionStart(first, oldest.UnixMilli()); err != nil || written > limit {
		return false, err
	}
	if err := a.term.VerifyMAC(retention, retention.MAC); err != nil {
		return false, fmt.Errorf("the retention: %w", err)
	}
	again := fmt.Sprintf("`hizo audit sink resend %s --from %d", a.sink.Name, first)
	objects := objectsWith(store, a.sink, first)
	if len(objects) == 0 {
		return false, fmt.Errorf("the archive has never got record %d: run %s`", first, again)
	}
	for _, o := range objects {
		if written, err := store.AuditRetentionStart(o.To-1, o.Time); err != nil || written > limit {
			return false, cmp.Or(err, failed)
		}
		if a.hasShown(a.sink, o.To) && !a.allHaveShown(o.To) {
			return false, nil
		}
		if err := allHaveSigned(store, o.To); err != nil {
			return false, err
		}
		if err := a.readBack(ctx, o); err != nil {
			failed = fmt.Errorf("read back %s: %w; %s --to %d` stores its records anew", o.Name, err, again, o.To-1)
			continue
		}
		a.shown.Store(a.sink.Name, readMark{a.sink.Changed, o.To, a.term.Now()})
		if !a.allHaveShown(o.To) {
			return false, nil
		}
		reads := []fsm.Read{{Object: fsm.ObjRetention, Index: retention.Changed}, {Object: fsm.ObjSink(a.sink.Name), Index: a.sink.Changed}}
		_, err := a.term.ProposeOn(ctx, reads, &fsm.AuditPrune{Sink: a.sink.Name, From: o.From, To: o.To}, fsm.Audit{
			Action: ActionPrune, Resource: fsm.ObjSink(a.sink.Name), Decision: fsm.Allowed,
			Detail: fmt.Sprintf("first=%d last=%d object=%s version=%.200q", first, o.To-1, o.Name, o.Version),
		})
		return false, err
	}
	return false, failed
}

// allHaveShown reports whether the records below a number were read back from every archive. A
// damaged archive can be repaired only while the nodes have them. If the objects of two archives
// end at different records, the one that ends first prunes.
func (a *archiver) allHaveShown(below uint64) bool {
	return !slices.ContainsFunc(a.term.Store().Sinks(), func(s fsm.Sink) bool { return s.Archive && !a.hasShown(s, below) })
}

func (a *archiver) hasShown(s fsm.Sink, below uint64) bool {
	stored, _ := a.shown.Load(s.Name)
	m, _ := stored.(readMark)
	return m.changed == s.Changed && m.below >= below && a.term.Now().Sub(m.at).Abs() < shownFor
}

// allHaveSigned returns an error unless each member has signed a checkpoint of at least this size. A node signs only what continues its
// last checkpoint, and needs the hashes at that checkpoint to tell.
func allHaveSigned(store *fsm.Store, size uint64) error {
	latest, _ := store.LatestCheckpoint()
	missing := slices.Clone(store.SignersAt(latest.Size))
	complete := func(cp fsm.Checkpoint) bool {
		for _, s := range cp.Signatures {
			missing = slices.DeleteFunc(missing, func(who fsm.Signer) bool { return who.ID == s.Node })
		}
		return len(missing) == 0
	}
	if complete(latest) {
		return nil
	}
	for cp := range store.Checkpoints(size) {
		if complete(cp) {
			return nil
		}
	}
	return fmt.Errorf("node %s has signed no checkpoint since record %d: start the node, or remove it from the cluster", missing[0].ID, size-1)
}

// readBack verifies an object as an auditor would, and compares it with this node's log.
func (a *archiver) readBack(ctx context.Context, o fsm.ArchiveObject) error {
	store := a.term.Store()
	trust, err := cluster.TrustAt(store, o.From)
	if err != nil {
		return err
	}
	root, err := store.TreeRoot(o.To)
	if err != nil {
		return err
	}
	r, err := a.open(ctx, o)
	if err != nil {
		return err
	}
	defer r.Close()
	report, err := audit.Verify(r, trust.Begin())
	if err != nil {
		return err
	}
	if report.First != o.From || report.Unsigned > 0 || report.State.Root() != root {
		return fmt.Errorf("it holds other records than %d to %d of this log", o.From, o.To-1)
	}
	return a.keeps(ctx, o)
}
