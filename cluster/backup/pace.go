package backup

import (
	"context"
	"time"
)

const (
	// workSlice is how long a throttled job runs between two sleeps.
	workSlice  = 500 * time.Microsecond
	sleepRatio = 2
	// maxSleep caps a single sleep, so that a job is not penalized for time spent waiting on I/O.
	maxSleep = 20 * time.Millisecond
)

// Pace returns a function that throttles a long-running job to about a third of its full speed.
// Call the function from one goroutine, after each small piece of work. The function sleeps twice
// as long as the work took, and returns an error once ctx is done.
func Pace(ctx context.Context) func() error {
	began := time.Now()
	return func() error {
		if worked := time.Since(began); worked >= workSlice {
			time.Sleep(min(sleepRatio*worked, maxSleep))
			began = time.Now()
		}
		return context.Cause(ctx)
	}
}
