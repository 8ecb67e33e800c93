package logstore

import (
	"errors"

	"github.com/hashicorp/raft"
)

// This file handles a log that conflicts with the newest snapshot. Below, S and T are the index and
// the term of the last entry that the snapshot covers.
//
// The log matches the snapshot if its entry at S has term T. A matching log is left as it is.
// Compaction never deletes the entry at S, because a follower reads that entry's term to check the
// entries that follow it (raft issue 697).
//
// The log conflicts with the snapshot if the entry at S is missing or has another term. This
// happens after InstallSnapshot over a shorter or divergent log, and after raft.Restore. All
// entries up to S are then invalid, so GetLog hides them and the next write deletes them.
// hashicorp/raft would keep the invalid entries, and could replicate them if this node became the
// leader.
//
// After a conflict, GetLog returns an empty placeholder for entry S, so that this node passes
// Raft's consistency check as a follower. As a leader, the node never replicates the placeholder:
// entry S-1 is missing, so Raft sends the snapshot instead. If S is 1, Raft would not look for an
// earlier entry, so no placeholder is returned.

// snapshotCheck caches whether the log matches a snapshot.
type snapshotCheck struct {
	index, term uint64
	agrees      bool
	purged      bool // whether the invalid entries have been deleted
}

// matchesSnapshot reports whether the log has an entry with the snapshot's index and term. The
// result cannot change for a given snapshot, so it is cached.
func (s *Store) matchesSnapshot(index, term uint64) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.snapshotCheck.index == index && s.snapshotCheck.term == term {
		return s.snapshotCheck.agrees, nil
	}
	var entry raft.Log
	err := readVerified(s.path, index, &entry, s.file.GetLog)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		return false, err
	}
	s.snapshotCheck = snapshotCheck{index: index, term: term, agrees: err == nil && entry.Term == term}
	return s.snapshotCheck.agrees, nil
}

// purgeInvalidated deletes the entries that the newest snapshot has invalidated.
func (s *Store) purgeInvalidated() error {
	index, term := s.cfg.Snapshot()
	if index == 0 {
		return nil
	}
	agrees, err := s.matchesSnapshot(index, term)
	if err != nil || agrees {
		return err
	}
	s.purging.Lock()
	defer s.purging.Unlock()
	s.mu.Lock()
	done := s.snapshotCheck.purged && s.snapshotCheck.index == index && s.snapshotCheck.term == term
	s.mu.Unlock()
	if done {
		return nil
	}
	if err := s.deleteChunks(0, index); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.snapshotCheck.index == index && s.snapshotCheck.term == term {
		s.snapshotCheck.purged = true
	}
	return nil
}
