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
		m.Lock()
		m.Unlock()
		if err := m.LockContext(ctx); err != nil {
			t.Fatalf("locking a free mutex after the deadline: %v", err)
		}
	})
}
