package backup

import (
	"context"
	"time"
)

const (
	// work time between two sleeps; roughly the longest that a request waits for the CPU
	workSlice  = 500 * time.Microsecond
	sleepRatio = 2
	maxSleep   = 20 * time.Millisecond // cap on one sleep, because long steps mostly wait for a slow destination
)

// Pace returns a function that throttles a long-running job. Call it between small steps, from one
// goroutine. It sleeps twice as long as the work took, so the job uses about a third of one CPU or
// of the disk, and slows down when they are busy. It returns an error once ctx is done.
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
