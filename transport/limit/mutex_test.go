package limit_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

func TestMutex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m limit.Mutex
		m.Lock()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := m.LockContext(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("locking a held mutex: %v", err)
		}
		time.AfterFunc(time.Second, m.Unlock)
		start := time.Now()
		m.Lock()
		if waited := time.Since(start); waited != time.Second {
			t.Errorf("Lock returned after %v, but the mutex was held for a second", waited)
		}
		m.Unlock()
		if err := m.LockContext(ctx); err != nil {
			t.Fatalf("locking a free mutex after the deadline: %v", err)
		}
	})
}
