// Package stall limits how long a caller waits for a destination that makes no progress, such as a
// bucket or a directory on a network mount. It does not limit the total time, because a large file
// can take hours on a slow link.
//
// A system call on a hung mount cannot be canceled. So each call runs in its own goroutine, which
// the caller abandons if necessary. New calls to a destination wait until its abandoned calls have
// returned. That bounds the number of goroutines, and keeps two writers out of one file.
package stall

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"
)

// Timeout is how long a call can run without progress.
const Timeout = 10 * time.Minute

// grace is how long a canceled call has to return before it is abandoned.
const grace = time.Second

// ErrStalled means that a call made no progress for Timeout.
var ErrStalled = fmt.Errorf("no progress for %v", Timeout)

// abandoned holds the abandoned calls that are still running. The key is a channel that is closed
// when the call returns, and the value is the name of the destination.
var abandoned sync.Map

// Operation is a sequence of calls to one destination, such as the writes to a file. Use it from
// one goroutine.
type Operation struct {
	destination string
	ctx         context.Context
	cancel      context.CancelCauseFunc
	progress    progress
	last        chan struct{} // closed when the latest call has returned; nil before the first call
}

type progressKey struct{}

// Begin starts an operation, which the caller must end with End. The destination's name identifies
// it in this process, and appears in errors.
func Begin(ctx context.Context, destination string) *Operation {
	o := &Operation{destination: destination, progress: make(progress, 1)}
	o.ctx, o.cancel = context.WithCancelCause(context.WithValue(ctx, progressKey{}, o.progress))
	return o
}

// Run performs an operation that consists of a single call to f. See Call.
func Run[T any](ctx context.Context, destination string, f func(context.Context) (T, error)) (T, error) {
	o := Begin(ctx, destination)
	defer o.cancel(nil)
	return Call(o, f)
}

// Call calls f with the operation's context, and returns f's results. The context is canceled if f
// runs for Timeout without returning or reporting progress (see Progress). Once the context is
// done, Call returns an error that wraps the cause, and later calls on the operation fail.
//
// After an error, f may still be running, so f must not use memory that the caller reuses.
func Call[T any](o *Operation, f func(context.Context) (T, error)) (T, error) {
	var none, result T
	var err error
	abandoned.Range(func(done, destination any) bool {
		return destination != o.destination || o.await(done.(chan struct{}))
	})
	if o.ctx.Err() != nil || !o.run(func() { result, err = f(o.ctx) }) || err != nil && o.ctx.Err() != nil {
		return none, fmt.Errorf("waiting for %s: %w", o.destination, context.Cause(o.ctx))
	}
	return result, err
}

// End ends the operation. It calls release after all of the operation's earlier calls have
// returned, even if the operation was canceled. If release hangs, End stops waiting for it under
// the same conditions as Call.
func (o *Operation) End(release func()) {
	defer o.cancel(nil)
	last := o.last
	o.run(func() {
		if last != nil {
			<-last
		}
		release()
	})
}

// run calls f in a new goroutine and waits for it. It returns true if f returned. Otherwise it
// abandons f, which keeps running, and returns false.
func (o *Operation) run(f func()) bool {
	done := make(chan struct{})
	o.last = done
	go func() {
		defer close(done)
		f()
	}()
	if o.await(done) {
		return true
	}
	select {
	case <-done:
		return true
	case <-time.After(grace):
	}
	abandoned.Store(done, o.destination)
	go func() {
		<-done
		abandoned.Delete(done)
	}()
	return false
}

// await reports whether done was closed before the operation was canceled or stalled.
func (o *Operation) await(done <-chan struct{}) bool {
	timer := time.NewTimer(Timeout)
	defer timer.Stop()
	for {
		select {
		case <-done:
			return true
		case <-o.progress:
			timer.Reset(Timeout)
		case <-timer.C:
			o.cancel(ErrStalled)
		case <-o.ctx.Done():
			return false
		}
	}
}

// Progress returns an io.ReadWriter whose Read and Write methods only report progress to the
// Operation in ctx, if there is one. Both methods return the length of their argument, and do not
// modify it.
func Progress(ctx context.Context) io.ReadWriter {
	p, _ := ctx.Value(progressKey{}).(progress)
	return p
}

type progress chan struct{}

func (p progress) Read(b []byte) (int, error) { return p.Write(b) }

func (p progress) Write(b []byte) (int, error) {
	select {
	case p <- struct{}{}:
	default:
	}
	return len(b), nil
}
