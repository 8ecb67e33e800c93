package pkcs11

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// lane limits the calls of one kind. It has an element for each running call, also for those that hang.
type lane chan struct{}

// calls runs calls into a module, and tells a busy token from one that does not answer.
type calls struct {
	timeout  time.Duration // a call that runs longer counts as hanging
	answered atomic.Uint64
	hanging  atomic.Int64
}

// run runs f and returns its error. If ctx ends first, f runs on and keeps its place in the lane. The error is then ErrBusy if
// other calls succeeded meanwhile and none hangs, else ErrDevice. It is neither if the caller cancelled.
func (c *calls) run(ctx context.Context, l lane, f func() error) error {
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
