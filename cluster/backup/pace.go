package backup

import (
	"context"
	"time"
)

const (
	stint       = 500 * time.Microsecond // of work between two rests; a request waits about so long for the processor
	restPerWork = 2
	longestRest = 20 * time.Millisecond // work that took longer has mostly waited for a slow destination
)

// Pace returns a function that long work calls between its small steps, from one goroutine. The function rests twice as long as the
// work took. So the work gets about a third of one processor or of the disk, and slows down when they are busy. The function
// returns an error when ctx has ended.
func Pace(ctx context.Context) func() error {
	began := time.Now()
	return func() error {
		if worked := time.Since(began); worked >= stint {
			time.Sleep(min(restPerWork*worked, longestRest))
			began = time.Now()
		}
		return context.Cause(ctx)
	}
}
