package pkcs11

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

// If the PKCS#11 module hangs, every caller still returns at its deadline. The number of hung
// goroutines does not exceed the number of sessions.
func TestHungModule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots, c := make(semaphore, 2), &callRunner{timeout: time.Minute}
		release := make(chan struct{})
		var started atomic.Int64
		call := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return c.run(ctx, slots, func() error { started.Add(1); <-release; return nil })
		}
		for i := range 5 {
			begin := time.Now()
			if err := call(); !errors.Is(err, seal.ErrDevice) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("call %d: %v", i, err)
			}
			if d := time.Since(begin); d != time.Second {
				t.Errorf("call %d took %v", i, d)
			}
		}
		if n := started.Load(); n != int64(cap(slots)) {
			t.Errorf("%d calls went into the module, want %d", n, cap(slots))
		}
		close(release)
		synctest.Wait()
		if err := call(); err != nil {
			t.Errorf("afterwards: %v", err)
		}
	})
}

// A call that times out while other calls succeed returns ErrBusy. However, if any call is hung,
// the call that times out returns ErrDevice.
func TestBusyIsNotDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, release := &callRunner{timeout: 2500 * time.Millisecond}, make(chan struct{})
		defer close(release)
		keyOps, signatures := make(semaphore, 1), make(semaphore, 1)
		// Each call times out in a different state. The first is running in the module, the second
		// is waiting for the semaphore, and the third is waiting behind a hung call.
		for i, want := range []error{seal.ErrBusy, seal.ErrBusy, seal.ErrDevice} {
			time.AfterFunc(time.Millisecond, func() { _ = c.run(t.Context(), signatures, func() error { return nil }) })
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := c.run(ctx, keyOps, func() error { <-release; return nil })
			cancel()
			if !errors.Is(err, want) || errors.Is(err, seal.ErrBusy) == errors.Is(err, seal.ErrDevice) {
				t.Errorf("call %d: %v, want %v", i, err, want)
			}
		}
	})
}

func TestCloseDuringHungReconnect(t *testing.T) {
	s := &Seal{cfg: Config{Timeout: time.Millisecond}}
	s.mu.Lock() // as Seal.connection does while it connects and logs in
	defer s.mu.Unlock()
	if err := s.Close(); !errors.Is(err, seal.ErrDevice) {
		t.Errorf("got error %v, want %v", err, seal.ErrDevice)
	}
}
