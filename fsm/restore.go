package fsm

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/snapshot"
)

// Restore implements raft.FSM. It replaces the state with a snapshot, which it first unpacks and
// verifies in a separate directory. Reads that are already in progress continue on the old state.
//
// On failure, Restore leaves the state unchanged, and returns snapshot.ErrDamaged,
// snapshot.ErrOtherCluster, an *UnknownFormatError, a *LevelError or an I/O error. Two failures
// halt the node instead (Options.Halt): a failed switch to the new state, and a *LevelError on a
// node that already belongs to a cluster.
func (s *Store) Restore(stream io.ReadCloser) error {
	s.applying.Lock()
	defer s.applying.Unlock()
	m, index, term, err := snapshot.ReadHeader(stream)
	if err != nil {
		return err
	}
	if c, ok := s.Cluster(); ok && m.Cluster != [16]byte{} && m.Cluster != c.ID {
		return snapshot.ErrOtherCluster
	}
	name, err := s.dir.NextName(s.db.Name())
	if err != nil {
		return err
	}
	if err := s.prepareRestore(stream, name, &m, index, term); err != nil {
		err = errors.Join(err, s.dir.FS.RemoveAll(s.dir.Join(name)))
		// Halt if this node is a cluster member and the snapshot needs a newer build. If Restore
		// only returned the error, the leader would resend the snapshot forever.
		if _, newer := errors.AsType[*LevelError](err); newer && s.lookup(ObjCluster) != nil {
			s.fatal(err)
		}
		return err
	}
	if err := s.dir.SetCurrent(name); err != nil {
		// The write of the CURRENT file failed, so the file may name either the old or the new
		// database. Halt, because this process cannot tell which. After a restart, either database
		// is valid.
		s.fatal(err)
	}
	d, err := s.dir.Open(name)
	if err != nil {
		s.fatal(err)
	}
	s.mu.Lock()
	old := s.db
	err = s.switchDatabase(d)
	s.mu.Unlock()
	if err != nil {
		s.fatal(err)
	}
	old.Retire()
	s.wake()
	s.log.Info("state restored from a snapshot", "index", s.position.Index, "term", s.position.Term)
	return nil
}

// prepareRestore unpacks a snapshot into a new database with the given name, and stores the Raft
// position of the restored state in that database. A failure leaves the current state untouched.
func (s *Store) prepareRestore(r io.Reader, name string, m *snapshot.Manifest, index, term uint64) (err error) {
	if err := snapshot.Unpack(r, s.dir.FS, s.dir.Join(name), m); err != nil {
		return err
	}
	d, err := db.OpenStaged(s.dir, name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	if err := checkLevel(s, d); err != nil {
		return err
	}
	held, err := loadPosition(d)
	if err != nil {
		return err
	}
	// Set the position of the restored state, which is normally the snapshot's index and term.
	// There are two special cases:
	//   - The files contain a few entries beyond the snapshot's index. Keep the files' position, so
	//     that Apply skips these entries when Raft replays them.
	//   - The snapshot's index differs from its manifest's, so the snapshot comes from a backup.
	//     Ignore the files' position, because the backup's entries are not in this cluster's log.
	position := Position{Index: index, Term: term, RestoreID: snapshot.RestoreID(snapshot.EncodeHeader(m, index, term))}
	batch := d.NewBatch()
	keys := map[string][]byte{}
	if m.Index != index || m.Term != term {
		// The snapshot comes from a backup, so change the event history ID to make watchers
		// resynchronize. The new ID is derived from the snapshot, so it is the same on all nodes.
		keys[keyHistory] = be64(position.RestoreID)
	} else if held.Index > index {
		position.Index, position.Term = held.Index, held.Term
	}
	keys[localPosition], keys[localRestored] = position.encode(), be64(position.Index)
	for key, value := range keys {
		if err := batch.Set([]byte(key), value, nil); err != nil {
			return err
		}
	}
	if err := batch.Delete([]byte(localConfiguration), nil); err != nil {
		return err
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		return err
	}
	return d.Flush()
}

// RecoveryError means that this node's state, snapshots and log are inconsistent.
type RecoveryError struct {
	Position              Position
	Snapshot, First, Last uint64 // Raft indexes of the newest snapshot, and of the first and last log entries
	Problem               string
}

// Error describes the inconsistency.
func (e *RecoveryError) Error() string {
	return fmt.Sprintf("%s (state at index %d term %d, newest snapshot at %d, log from %d to %d): "+
		"the directories of this node were not saved at the same time; move them away and let the node join again",
		e.Problem, e.Position.Index, e.Position.Term, e.Snapshot, e.First, e.Last)
}

// Recover finishes a snapshot restore that a crash has prevented or interrupted. Call it before
// starting Raft, because Raft assumes that the newest snapshot is already applied. Assign the
// returned bool to raft.Config.NoSnapshotRestoreOnStart.
//
// Recover returns a *RecoveryError if the state, the snapshots and the Raft log are inconsistent.
// It also returns errors from Restore and from the log store.
func (s *Store) Recover(snaps *snapshot.Store, logs raft.LogStore) (noRestoreOnStart bool, err error) {
	newest := snaps.NewestMeta()
	at := s.Position()
	if newest != nil {
		fits := at.RestoreID == newest.RestoreID || at.RestoreID == snapshot.RestoreID(newest.Header())
		if at.Index < newest.Index || !fits {
			_, r, err := snaps.Open(newest.ID)
			if err != nil {
				return false, err
			}
			err = s.Restore(r)
			if err := errors.Join(err, r.Close()); err != nil {
				return false, fmt.Errorf("restore snapshot %s at start: %w", newest.ID, err)
			}
			at = s.Position()
		}
	}
	if err := s.checkAgainstLog(newest, logs); err != nil {
		return false, err
	}
	return newest == nil || at.Index >= newest.Index, nil
}

// checkAgainstLog returns a RecoveryError if the state is inconsistent with the Raft log and the
// newest snapshot.
func (s *Store) checkAgainstLog(newest *snapshot.Meta, logs raft.LogStore) error {
	at := s.Position()
	problem := &RecoveryError{Position: at}
	base := uint64(0)
	if newest != nil {
		base, problem.Snapshot = newest.Index, newest.Index
	}
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	last, err := logs.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	problem.First, problem.Last = first, last
	restored, err := loadUint64(db.Pebble(s.db), localRestored)
	if err != nil {
		return err
	}
	switch {
	case last > base && first > base+1:
		problem.Problem = "entries are missing between the snapshot and the log"
		return problem
	case at.Index > max(last, base, restored):
		problem.Problem = "the state is ahead of the log"
		return problem
	case newest != nil && at.Index == newest.Index && at.Term != newest.Term:
		problem.Problem = "the state has another term than its snapshot"
		return problem
	case at.Index < max(first, base+1) || at.Index > last:
		return nil
	}
	var entry raft.Log
	if err := logs.GetLog(at.Index, &entry); err != nil {
		return fmt.Errorf("read log entry %d, the last one applied: %w", at.Index, err)
	}
	if entry.Term != at.Term {
		problem.Problem = fmt.Sprintf("the log has term %d where the state stopped", entry.Term)
		return problem
	}
	return nil
}
