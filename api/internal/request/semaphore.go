package request

import (
	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// Semaphore bounds the number of concurrent operations, such as open streams, to its capacity.
type Semaphore chan struct{}

// TryAcquire takes a slot without waiting. If none is free, it returns an error with the reason
// hizov1.ReasonOverloaded.
func (p Semaphore) TryAcquire() error {
	select {
	case p <- struct{}{}:
		return nil
	default:
		return apierror.Newf(hizov1.ReasonOverloaded, "too many streams are open on this node: close one, then retry")
	}
}

// Release frees a slot that TryAcquire took.
func (p Semaphore) Release() { <-p }
