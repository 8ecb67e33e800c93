package tpm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// semaphore admits one caller at a time, in order of arrival. A nil semaphore admits every caller.
//
// A TPM runs one command at a time, so all operations share the Seal.turn semaphore. Signing,
// wrapping and attestation each have an additional semaphore, which they acquire first. As a
// result, at most one operation of each kind waits for Seal.turn. No kind can starve the other
// kinds or the health checks.
type semaphore chan struct{}

func (l semaphore) enter(ctx context.Context) bool {
	if l == nil {
		return true
	}
	select {
	case l <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (l semaphore) leave() {
	if l != nil {
		<-l
	}
}

// unresponsiveAfter is how long a command may be pending before a timeout is reported as
// seal.ErrDevice instead of seal.ErrBusy.
const unresponsiveAfter = time.Second

// call runs f with exclusive use of the TPM. It returns as soon as ctx is done, even if f is still
// running. After a failure, f may be run a second time.
func call[T any](ctx context.Context, s *Seal, first semaphore, f func(*conn) (T, error)) (T, error) {
	var none, value T
	if err := ctx.Err(); err != nil {
		return none, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	if !first.enter(ctx) {
		return none, s.timeoutError(ctx)
	}
	defer first.leave()
	if !s.turn.enter(ctx) {
		return none, s.timeoutError(ctx)
	}
	done := make(chan error, 1)
	go func() {
		defer s.turn.leave()
		done <- s.run(ctx, func(c *conn) (err error) {
			value, err = f(c)
			return err
		})
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, s.timeoutError(ctx)
	}
}

// timeoutError explains why an operation did not finish before ctx ended.
func (s *Seal) timeoutError(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	// Measure at the deadline, because on a busy machine this goroutine may wake up much later.
	deadline, _ := ctx.Deadline()
	if since := s.pendingSince.Load(); since != nil && deadline.Sub(*since) > unresponsiveAfter {
		return fmt.Errorf("%w (TPM %s: %w)", seal.ErrDevice, s.cfg.Device, ctx.Err())
	}
	return fmt.Errorf("%w (%w)", seal.ErrBusy, ctx.Err())
}

// run calls f, and retries once if f fails. Before the retry, run checks that the TPM still matches
// the state file. The check is needed because the TPM may have restarted, been replaced, or
// completed a write whose response was lost.
func (s *Seal) run(ctx context.Context, f func(*conn) error) (err error) {
	if s.lock == nil {
		return seal.ErrClosed
	}
	for range 2 {
		err = s.withConn(func(c *conn) error {
			if s.salts == nil {
				c.sweep()
				if err := c.load(); err != nil {
					return err
				}
			}
			return f(c)
		})
		if err == nil || errors.Is(err, seal.ErrNoKey) || errors.Is(err, seal.ErrKeyExists) {
			break
		}
		if s.salts = nil; ctx.Err() != nil {
			break
		}
	}
	return err
}
