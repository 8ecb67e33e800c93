package pkcs11

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// semaphore limits the number of concurrent calls of one kind. The channel holds one element for
// each running call, including hung calls.
type semaphore chan struct{}

// callRunner runs calls into a PKCS#11 module. When a call times out, callRunner determines whether
// the HSM token is busy or unresponsive.
type callRunner struct {
	timeout   time.Duration // duration after which a call is considered hung
	completed atomic.Uint64
	hanging   atomic.Int64
}

// run calls f and returns its error. If ctx is done first, run returns early, while f keeps running
// and keeps its semaphore slot. In that case, run returns:
//   - the context's error, if the caller canceled
//   - ErrBusy, if other calls succeeded in the meantime and no call is hung
//   - ErrDevice otherwise
func (c *callRunner) run(ctx context.Context, l semaphore, f func() error) error {
	before := c.completed.Load()
	done := make(chan error, 1)
	select {
	case l <- struct{}{}:
		go func() {
			defer func() { <-l }()
			done <- c.watch(f)
		}()
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return context.Cause(ctx)
	case c.completed.Load() != before && c.hanging.Load() == 0:
		return fmt.Errorf("%w (%w)", seal.ErrBusy, context.Cause(ctx))
	}
	return fmt.Errorf("%w (%w)", seal.ErrDevice, context.Cause(ctx))
}

func (c *callRunner) watch(f func() error) error {
	overdue := time.AfterFunc(c.timeout, func() { c.hanging.Add(1) })
	err := f()
	if !overdue.Stop() {
		c.hanging.Add(-1)
	}
	if err == nil {
		c.completed.Add(1)
	}
	return err
}
