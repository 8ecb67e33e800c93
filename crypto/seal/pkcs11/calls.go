package pkcs11

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// semaphore limits the calls of one kind. It has an element for each running call, also for those
// that hang.
type semaphore chan struct{}

// calls runs calls into a module, and distinguishes a busy token from an unresponsive one.
type calls struct {
	timeout  time.Duration // a call that runs longer counts as hanging
	answered atomic.Uint64
	hanging  atomic.Int64
}

// run runs f and returns its error. If ctx ends first, f keeps running and keeps its slot in l. The
// error is then ErrBusy if other calls succeeded meanwhile and none hangs, else ErrDevice. It is
// neither if the caller canceled.
func (c *calls) run(ctx context.Context, l semaphore, f func() error) error {
	before := c.answered.Load()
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
	case c.answered.Load() != before && c.hanging.Load() == 0:
		return fmt.Errorf("%w (%w)", seal.ErrBusy, context.Cause(ctx))
	}
	return fmt.Errorf("%w (%w)", seal.ErrDevice, context.Cause(ctx))
}

func (c *calls) watch(f func() error) error {
	overdue := time.AfterFunc(c.timeout, func() { c.hanging.Add(1) })
	err := f()
	if !overdue.Stop() {
		c.hanging.Add(-1)
	}
	if err == nil {
		c.answered.Add(1)
	}
	return err
}
