package replica

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// beat is the interval to which periodic tasks are aligned, so that an idle process wakes up once
// for all of them.
const beat = 250 * time.Millisecond

// firstBeat is the time from which beats are counted.
var firstBeat = time.Now()

// untilBeat shortens d so that a wait of d from now ends at a whole multiple of `step` after
// firstBeat. d must be at least `step`.
func untilBeat(d, step time.Duration) time.Duration {
	return d - ((time.Since(firstBeat)+d)%step+step)%step // the test clock may be before firstBeat
}

// Every returns an iterator that yields once per interval until ctx is done. If the interval is a
// multiple of 250 ms, the first tick may come up to 250 ms early, which aligns it with other
// periodic tasks.
func Every(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		first := interval
		if interval%beat == 0 {
			first = untilBeat(interval, beat)
		}
		next := time.Now().Add(first)
		tick := time.NewTimer(first)
		defer tick.Stop()
		for {
			select {
			case now := <-tick.C:
				next = next.Add((time.Since(next)/interval + 1) * interval) // skip the ticks that were missed
				tick.Reset(time.Until(next))
				if !yield(now) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// MapConcurrently calls f concurrently for each element of list, and returns the results in order.
func MapConcurrently[T, R any](list []T, f func(T) R) []R {
	results := make([]R, len(list))
	var wg sync.WaitGroup
	for i, one := range list {
		wg.Go(func() { results[i] = f(one) })
	}
	wg.Wait()
	return results
}

// Pause waits for d. It returns false if ctx is done first.
func Pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// AwaitState waits until `holds` returns true, and calls it again after each change of the state. It
// returns false if ctx is done or the timeout passes first.
func (r *Replica) AwaitState(ctx context.Context, timeout time.Duration, holds func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for changed := r.Store.Changed(); !holds(); changed = r.Store.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// AwaitFuture waits for a Raft future, or until ctx is done. The context is needed because a future
// may never resolve once Raft has shut down.
func AwaitFuture(ctx context.Context, future raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- future.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
