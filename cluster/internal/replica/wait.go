package replica

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Every returns an iterator that yields once per interval until ctx is done.
func Every(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case now := <-tick.C:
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
