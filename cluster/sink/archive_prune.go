package sink

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/internal/stall"
	"github.com/hizo/hizo/fsm"
)

// ActionPrune is the audit action for pruning records from the nodes.
const ActionPrune = "audit.prune"

const (
	selfTestInterval = 24 * time.Hour
	pruneTimeSlice   = 5 * time.Second // time after which pruning pauses so that new objects can be stored
	// readBackValidity is how long the verification of an archive stays valid. Pruning requires
	// every archive to be verified, so an archive's result must last until the others are done.
	readBackValidity = time.Hour
)

// readMark records that an archive was read back and verified. The verification covered all audit
// records that the nodes still hold and whose sequence numbers are less than the `below` field.
type readMark struct {
	changed uint64 // value of Sink.Changed when the archive was verified
	below   uint64
	at      time.Time
}

// CheckLock checks that the write-once locks on an archive's objects last longer than the nodes
// keep the same audit records. It returns an error if s is an archive and its locks are too short.
// The `keep` argument is how long the nodes keep records, in milliseconds; 0 means forever.
func CheckLock(s fsm.Sink, keep int64) error {
	if s.Archive && s.LockFor <= keep {
		return fmt.Errorf("the locks of the archive %s would expire before the nodes drop its records: its --lock-for has to be longer than the retention", s.Name)
	}
	return nil
}

// prune deletes audit records from the nodes once they are past the retention period. It handles
// the records of one archive object at a time. It verifies the object right before deleting those
// records, so it never relies on a check by an earlier leader. If prune fails, the error is shown
// in the sink's status and raises an alert.
func (a *archiver) prune(ctx context.Context) (err error) {
	defer func() {
		if err != nil {
			a.readBacks.Delete(a.sink.Name)
		}
	}()
	// Do not prune while records are waiting to be resent to this archive, because a pruning error
	// would delay the resend.
	if c := a.term.Store().SinkCursor(a.sink.Name); !a.sink.Archive || c.ResendFrom < c.ResendTo {
		return nil
	}
	if now := a.term.Now(); now.Sub(a.selfTestedAt).Abs() >= selfTestInterval {
		if err := a.selfTest(ctx); err != nil {
			return fmt.Errorf("no records are dropped, because the archive failed its self-test: %w", err)
		}
		a.selfTestedAt = now
	}
	for began := time.Now(); time.Since(began) < pruneTimeSlice; {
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
		// another archive's worker may have pruned the records in the meantime
		if store.AuditFirst() > first {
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
		return false, fmt.Errorf("the archive never received record %d: run %s`", first, again)
	}
	for _, o := range objects {
		if written, err := store.AuditRetentionStart(o.To-1, o.Time); err != nil || written > limit {
			return false, cmp.Or(err, failed)
		}
		if a.wasReadBack(a.sink, o.To) && !a.allWereReadBack(o.To) {
			return false, nil
		}
		if err := checkAllSigned(store, o.To); err != nil {
			return false, err
		}
		if err := a.readBack(ctx, o); err != nil {
			failed = fmt.Errorf("read back %s: %w; %s --to %d` stores its records again", o.Name, err, again, o.To-1)
			continue
		}
		a.readBacks.Store(a.sink.Name, readMark{a.sink.Changed, o.To, a.term.Now()})
		if !a.allWereReadBack(o.To) {
			return false, nil
		}
		reads := []fsm.Read{{
			Object: fsm.ObjRetention, Index: retention.Changed,
		}, {Object: fsm.ObjSink(a.sink.Name), Index: a.sink.Changed}}
		_, err := a.term.ProposeOn(ctx, reads, &fsm.AuditPrune{Sink: a.sink.Name, From: o.From, To: o.To}, fsm.Audit{
			Action: ActionPrune, Resource: fsm.ObjSink(a.sink.Name), Decision: fsm.Allowed,
			Detail: fmt.Sprintf("first=%d last=%d object=%s version=%.200q", first, o.To-1, o.Name, o.Version),
		})
		return false, err
	}
	return false, failed
}

// allWereReadBack reports whether every archive has been read back and verified up to the given
// sequence number (exclusive). Pruning waits for this, because a damaged archive can be repaired
// only while the nodes still have the records.
func (a *archiver) allWereReadBack(below uint64) bool {
	return !slices.ContainsFunc(a.term.Store().Sinks(), func(s fsm.Sink) bool {
		return s.Archive && !a.wasReadBack(s, below)
	})
}

func (a *archiver) wasReadBack(s fsm.Sink, below uint64) bool {
	stored, _ := a.readBacks.Load(s.Name)
	m, _ := stored.(readMark)
	return m.changed == s.Changed && m.below >= below && a.term.Now().Sub(m.at).Abs() < readBackValidity
}

// checkAllSigned checks that every member has signed an audit log checkpoint that covers at least
// `size` records. Records after a member's last signed checkpoint must not be pruned, because the
// member needs their hashes to verify the next checkpoint.
func checkAllSigned(store *fsm.Store, size uint64) error {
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
	return fmt.Errorf("node %s has signed no checkpoint since record %d: start the node, or remove it from the cluster",
		missing[0].ID, size-1)
}

// readBack reads an object from the archive, verifies it as an auditor would, and compares it with
// this node's audit log.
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
	report, err := audit.Verify(io.TeeReader(r, stall.Progress(ctx)), trust.InitialState())
	if err != nil {
		return err
	}
	if report.First != o.From || report.Unsigned > 0 || report.State.Root() != root {
		return fmt.Errorf("it holds other records than %d to %d of this log", o.From, o.To-1)
	}
	return a.checkDurable(ctx, o)
}
