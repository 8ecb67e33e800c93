package sink

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/audit"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// ActionPrune is the action of the audit record that says which records the nodes have dropped.
const ActionPrune = "audit.prune"

const (
	trialEvery = 24 * time.Hour
	pruneFor   = 5 * time.Second // after this time, new objects get their turn
)

// prune drops the records that are older than the retention, one object at a time. It reads each object back just before, so nothing
// rests on what an earlier leader has seen. An error becomes the sink's status and its alert.
func (a *archiver) prune(ctx context.Context) error {
	// A range that is sent again may mend the archive, and an error here would hold it up.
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
	if retention.Keep == 0 || first >= store.SinkCursor(a.sink.Name).Next {
		return false, nil
	}
	if oldest, err := recordTime(store, first); err != nil || oldest.UnixMilli() > limit {
		return false, err
	}
	if err := a.term.Genuine(retention, retention.MAC); err != nil {
		return false, fmt.Errorf("the retention: %w", err)
	}
	again := fmt.Sprintf("`hizo audit sink resend %s --from %d", a.sink.Name, first)
	objects := objectsWith(store, a.sink, first)
	if len(objects) == 0 {
		return false, fmt.Errorf("the archive has never got record %d: run %s`", first, again)
	}
	for _, o := range objects {
		if o.Time > limit || !archivesHave(store, o.To) {
			return false, failed
		}
		if err := allHaveSigned(store, o.To); err != nil {
			return false, err
		}
		if err := a.readBack(ctx, o); err != nil {
			failed = fmt.Errorf("read back %s: %w; %s --to %d` stores its records anew", o.Name, err, again, o.To-1)
			continue
		}
		reads := []fsm.Read{{Object: fsm.ObjRetention, Index: retention.Changed}, {Object: fsm.ObjSink(a.sink.Name), Index: a.sink.Changed}}
		_, err := a.term.ProposeOn(ctx, reads, &fsm.AuditPrune{Sink: a.sink.Name, From: o.From, To: o.To}, fsm.Audit{
			Action: ActionPrune, Resource: fsm.ObjSink(a.sink.Name), Decision: fsm.Allowed,
			Detail: fmt.Sprintf("first=%d last=%d object=%s version=%.200q", first, o.To-1, o.Name, o.Version),
		})
		if store.AuditFirst() > first { // possibly by another archive
			return true, nil
		}
		return false, err
	}
	return false, failed
}

// archivesHave reports whether all archives have got the records below a number.
func archivesHave(store *fsm.Store, below uint64) bool {
	return !slices.ContainsFunc(store.Sinks(), func(s fsm.Sink) bool { return s.Archive && store.SinkCursor(s.Name).Next < below })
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
