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
// verifies in a separate directory. Running reads continue on the old state.
//
// It returns snapshot.ErrDamaged, snapshot.ErrOtherCluster, an *UnknownFormatError, a *LevelError
// or an I/O error, and the state is then unchanged. It halts the node (Options.Halt) if the switch
// to the new state fails. A node that already belongs to a cluster also halts instead of returning
// a *LevelError.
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
		// Halt, because this build can never accept the snapshot and the leader would resend it
		// forever.
		if _, newer := errors.AsType[*LevelError](err); newer && s.lookup(ObjCluster) != nil {
			s.fatal(err)
		}
		return err
	}
	if err := s.dir.SetCurrent(name); err != nil {
		// CURRENT may now name the old state or the new one. A restart can use either, but this
		// process cannot tell which is on disk.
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

// prepareRestore unpacks a snapshot into a new database with the given name, and sets its position.
// A failure leaves the current state untouched.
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
	// The files may contain a few entries beyond the snapshot's index, which Apply skips when Raft
	// replays them. A snapshot whose index differs from its manifest's comes from a backup. Its
	// entries are not in this cluster's log, so the position is set to the given index.
	position := Position{Index: index, Term: term, RestoreID: snapshot.RestoreID(snapshot.EncodeHeader(m, index, term))}
	batch := d.NewBatch()
	keys := map[string][]byte{}
	if m.Index != index || m.Term != term {
		// A restore from a backup starts a new event history. Its number is derived from the
		// stream, so it is the same on all nodes. Later snapshots carry it in their state.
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
	Snapshot, First, Last uint64 // newest snapshot's index, first and last index of the log
	Problem               string
}

// Error describes the inconsistency.
func (e *RecoveryError) Error() string {
	return fmt.Sprintf("%s (state at index %d term %d, newest snapshot at %d, log from %d to %d): "+
		"the directories of this node were not saved at the same time; move them away and let the node join again",
		e.Problem, e.Position.Index, e.Position.Term, e.Snapshot, e.First, e.Last)
}

// Recover prepares the state for starting Raft, which assumes that everything up to the newest
// snapshot is applied. If the node crashed after receiving a snapshot but before restoring it,
// Recover restores it. The result is for raft.Config.NoSnapshotRestoreOnStart.
//
// It returns a *RecoveryError if state, snapshots and log are inconsistent, and the errors of
// Restore and of logs.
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
