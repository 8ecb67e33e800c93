package fsm

import "context"

// All reads return committed state. The results share memory with the store and must not be
// modified.
//
// A command's read set (Command.Reads) lists the objects that were read to authorize and prepare
// the command. Each object is listed with the Raft index of its last change. Apply rejects the
// command if the object has changed since.
//
// To get an object's Raft index, use its Changed field, or call Store.Index before reading the
// object. Do not call Store.Index after reading the object. The index could then be newer than the
// data, and a command based on stale data would succeed. An index that is older than the data only
// causes a retry.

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

// Index returns the Raft index of the last change to an object, or 0 if the object is absent or
// revoked. The object's type must be marked as readable in the `stored` table.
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

// Changed returns a channel that is closed when the next entry or Raft configuration is applied.
// Call it before reading the state, so that no change is missed. Every entry wakes every caller, so
// request handlers should prefer Outdated.
func (s *Store) Changed() <-chan struct{} { return s.changed.wait() }

// Notable is like Store.Changed, but its channel is closed less often. It is meant for background
// tasks, which should not wake for every request. A Raft entry that contains only frequent commands
// (Kind.Routine) closes the channel at most once per second of cluster time.
func (s *Store) Notable() <-chan struct{} { return s.notable.wait() }

// Emitted is like Notable, but its channel is also closed by every entry that emits events.
func (s *Store) Emitted() <-chan struct{} { return s.emitted.wait() }

// wake closes the channels of Changed, Notable and Emitted.
func (s *Store) wake() {
	s.changed.fire()
	s.notable.fire()
	s.emitted.fire()
}

// WaitApplied blocks until the Raft entry with the given index is applied. The index should come
// from Result.Index. Do not pass the index of one of Raft's internal entries: the store never sees
// those, so the call would block until a later command is applied. The only possible error is
// context.Cause(ctx).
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
