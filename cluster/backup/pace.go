package backup

import (
	"context"
	"time"
)

const (
	// workSlice is how long a throttled job runs between two sleeps. It is also roughly the longest
	// that the job can keep a client request waiting for the CPU.
	workSlice  = 500 * time.Microsecond
	sleepRatio = 2
	// longest single sleep; work that takes longer is mostly waiting for I/O, not using the CPU
	maxSleep = 20 * time.Millisecond
)

// Pace returns a function that throttles a long-running job. The job calls that function from one
// goroutine, after each small piece of work. The function sleeps twice as long as the work took, so
// the job uses about a third of one CPU or of the disk's capacity. It returns an error once ctx is
// done.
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
