package fsm

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/snapshot"
)

// OpenSnapshots opens the snapshot store that belongs to this state. It sets opts.Cluster, and
// defaults opts.FS and opts.Logger to those of the state. It returns the errors of snapshot.Open.
func (s *Store) OpenSnapshots(opts snapshot.Options) (*snapshot.Store, error) {
	if opts.FS == nil {
		opts.FS = s.dir.FS
	}
	if opts.Logger == nil {
		opts.Logger = s.log
	}
	opts.Cluster = func() ([16]byte, bool) {
		c, ok := s.Cluster()
		return c.ID, ok
	}
	return snapshot.Open(opts)
}

// Snapshot implements raft.FSM. It only notes the current Raft position, and never fails. The files
// are written later by Persist, concurrently with Apply.
func (s *Store) Snapshot() (raft.FSMSnapshot, error) {
	return &fsmSnapshot{store: s, at: s.Position()}, nil
}

// fsmSnapshot holds the Raft position at which a snapshot was requested. Apply keeps running, so
// the snapshot's files may include a few later entries. The files record their own position, so
// these entries are not applied twice during replay.
type fsmSnapshot struct {
	store *Store
	at    Position
}

// Release implements raft.FSMSnapshot.
func (*fsmSnapshot) Release() {}

// Persist implements raft.FSMSnapshot. The sink must come from the store of OpenSnapshots. Persist
// fails on I/O errors, and if the store was closed or restored after Snapshot was called.
func (p *fsmSnapshot) Persist(to raft.SnapshotSink) error {
	sink, ok := to.(*snapshot.Sink)
	if !ok {
		return fmt.Errorf("snapshot %s: cannot write to a %T", to.ID(), to)
	}
	s := p.store
	index, term := sink.Position()
	d, err := s.flushUpTo(p.at.RestoreID, index, term)
	if err != nil {
		return fmt.Errorf("snapshot %s: %w", sink.ID(), err)
	}
	defer d.Release()
	if err := db.Pebble(d).Checkpoint(sink.CheckpointDir()); err != nil {
		return fmt.Errorf("snapshot %s: %w", sink.ID(), err)
	}
	cluster, _ := s.Cluster()
	return sink.CommitCheckpoint(cluster.ID, p.at.RestoreID, d.Name())
}

// flushUpTo flushes all applied entries to disk, and returns the database. The caller must release
// the database.
//
// The snapshot's `index` can be ahead of the store's position, because Raft's internal entries
// never reach the store. In that case, flushUpTo first advances the position to `index`. Otherwise
// the state would appear older than its snapshot, and every start would restore the snapshot.
func (s *Store) flushUpTo(restoreID, index, term uint64) (*db.DB, error) {
	s.applying.Lock()
	defer s.applying.Unlock()
	d := s.acquire()
	if d == nil {
		return nil, errClosed
	}
	if s.position.RestoreID != restoreID {
		d.Release()
		return nil, errors.New("the state was replaced by a restore in the meantime")
	}
	if s.position.Index < index {
		position := Position{Index: index, Term: term, RestoreID: restoreID}
		if err := db.Pebble(d).Set([]byte(localPosition), position.encode(), pebble.NoSync); err != nil {
			d.Release()
			return nil, err
		}
		s.mu.Lock()
		s.position = position
		s.mu.Unlock()
		s.wake()
	}
	done, err := db.Pebble(d).AsyncFlush()
	if err != nil {
		d.Release()
		return nil, err
	}
	s.applying.Unlock() // let Apply continue during the flush
	<-done
	s.applying.Lock()
	return d, nil
}
