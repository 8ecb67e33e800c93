package fsm

import "context"

// All reads show the committed state. They share memory with the store, so don't change what they
// return.
//
// A read set needs the index of an object as of the value that you decided by. Take it from the
// value (Changed), or call Index before you read the value. An index that is too old only makes the
// proposer decide again. One that is too new would let a decision on an old value pass.

// Position returns the position of the last applied entry.
func (s *Store) Position() Position {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.position
}

// Time returns cluster time, in Unix milliseconds.
func (s *Store) Time() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.time
}

// Index is the Raft index of the last change to an object, 0 if the object is absent. It is for
// objects that read sets may name.
func (s *Store) Index(object string) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return indexOf(s, object)
}

func indexOf(f finder, name string) uint64 {
	o := f.lookup(name)
	if o == nil || !alive(f, o) {
		return 0
	}
	return o.(indexed).changed()
}

// Changed returns a channel that is closed when the next entry or Raft configuration has applied.
// Call it before you look at the state, so that you miss no change. Every entry wakes every caller,
// so calls of clients wait by Outdated where they can.
func (s *Store) Changed() <-chan struct{} { return s.changed.wait() }

// Notable is like Changed, for work in the background. Entries that have only routine commands
// (Kind.Routine) close the channel once in a second of cluster time, so that a busy node does not
// look at its members or leases for each request.
func (s *Store) Notable() <-chan struct{} { return s.notable.wait() }

// Emitted is like Notable, and the channel is also closed by each entry that has events.
func (s *Store) Emitted() <-chan struct{} { return s.emitted.wait() }

// wake closes the channels of Changed, Notable and Emitted.
func (s *Store) wake() {
	s.changed.fire()
	s.notable.fire()
	s.emitted.fire()
}

// WaitApplied blocks until the entry at index is applied. Take index from a Result, because Raft
// also has entries that never reach the store. Its only error is context.Cause(ctx).
func (s *Store) WaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := s.Changed()
		if s.Position().Index >= index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
