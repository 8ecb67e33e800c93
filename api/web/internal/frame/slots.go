package frame

import (
	"context"
	"sync"
)

// Slots limits how many requests do one kind of expensive work at the same time. A user holds at
// most one slot, and so cannot keep other users from that work.
type Slots struct {
	all   chan struct{}
	users sync.Map // holds a semaphore of size 1 for each user who has ever asked
}

// NewSlots returns n free slots.
func NewSlots(n int) *Slots { return &Slots{all: make(chan struct{}, n)} }

// Acquire waits for a slot. It fails only if ctx is done. Anonymous visitors are the user "".
func (s *Slots) Acquire(ctx context.Context, user string) (release func(), _ error) {
	entry, _ := s.users.LoadOrStore(user, make(chan struct{}, 1))
	own := entry.(chan struct{})
	select {
	case own <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	select {
	case s.all <- struct{}{}:
		return func() { <-s.all; <-own }, nil
	case <-ctx.Done():
		<-own
		return nil, ctx.Err()
	}
}
