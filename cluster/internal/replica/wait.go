package replica

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Every yields after each interval until ctx ends.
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

// MapConcurrently calls ask for all of list at the same time, and returns the answers in the order of list.
func MapConcurrently[T, Answer any](list []T, ask func(T) Answer) []Answer {
	answers := make([]Answer, len(list))
	var wg sync.WaitGroup
	for i, one := range list {
		wg.Go(func() { answers[i] = ask(one) })
	}
	wg.Wait()
	return answers
}

// Pause waits. It reports false if ctx ended first.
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

// AwaitFuture waits for a future of Raft's. Raft does not answer futures after a shutdown, so the end of ctx ends the wait too.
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
