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
// entries up to S are then invalid. GetLog hides them immediately, and the next write deletes them.
// hashicorp/raft on its own would keep them. If this node later became leader, it could then send
// them to a follower with the same divergent log.
//
// After a conflict, GetLog returns an empty placeholder entry for index S, so that this node's
// consistency check as a follower succeeds. A leader never replicates the placeholder. Before raft
// sends entry S, it reads entry S-1. That entry is hidden, so raft sends the snapshot instead. If S
// is 1 there is no earlier entry to hide, so GetLog returns no placeholder for index 1.

// snapshotCheck caches whether the log matches a snapshot.
type snapshotCheck struct {
	index, term uint64
	agrees      bool
	purged      bool // whether the invalid entries have been deleted
}

// matchesSnapshot reports whether the log has an entry with the snapshot's index and term. It
// caches the result per snapshot. The result cannot change, because no entry up to that index is
// appended later, and a matching entry is never deleted.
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
