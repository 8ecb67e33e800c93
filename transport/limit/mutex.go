package limit

import (
	"context"
	"sync"
)

// Mutex is a mutual exclusion lock that can be held while waiting for a device or the network.
// Unlike with sync.Mutex, a caller can stop waiting for it, and waiting does not stop the virtual
// clock of testing/synctest. The zero value is an unlocked mutex.
type Mutex struct {
	once sync.Once
	held chan struct{}
}

// Lock waits until m is available, and locks it.
func (m *Mutex) Lock() { _ = m.LockContext(context.Background()) }

// LockContext locks m. If ctx is done while another goroutine holds m, LockContext returns
// context.Cause(ctx) without locking it.
func (m *Mutex) LockContext(ctx context.Context) error {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	select {
	case m.held <- struct{}{}:
		return nil
	default:
	}
	select {
	case m.held <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Unlock unlocks m, which must be locked.
func (m *Mutex) Unlock() { <-m.held }
