package logstore

import (
	"errors"

	"github.com/hashicorp/raft"
)

// The log may conflict with the newest snapshot, which is at index S and term T.
//
// They match if the log's entry at S has term T. The log is then left as it is. Compaction never
// deletes the entry at S, because raft needs the term at S from a follower whose log continues
// after S (raft issue 697).
//
// They conflict if that entry is missing or has another term. This happens after InstallSnapshot
// over a shorter or divergent log, and after raft.Restore. All entries up to S are then invalid.
// GetLog hides them immediately, and the next write deletes them. Raft would keep them, and a later
// leader could send them to a follower with the same divergent log.
//
// For S, GetLog then returns an empty placeholder entry, which satisfies the follower's own
// consistency check. A leader cannot replicate the placeholder: before raft sends entry S, it reads
// entry S-1, which is hidden for as long as the placeholder exists, so raft sends the snapshot
// instead. Index 1 has no predecessor, so GetLog returns no placeholder for it.

// snapshotCheck caches whether the log matches a snapshot.
type snapshotCheck struct {
	index, term uint64
	agrees      bool
	purged      bool // whether the invalid entries have been deleted
}

// matchesSnapshot compares the log with a snapshot, once per snapshot. The cached result stays
// valid: no entry up to S is appended later, and a matching entry at S is never deleted.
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
