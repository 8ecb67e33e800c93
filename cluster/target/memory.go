package target

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"

	"github.com/hizo/hizo/transport/limit"
	"github.com/hizo/hizo/transport/outbound"
)

// A limit on each response is not enough: a call can have many servers, many calls run at once, and
// a decoded response is larger than its bytes. So each call reserves memory for what it receives
// from one pool, and holds it until the call returns.

// Sizes in bytes.
const (
	maxMemory, maxMemoryEach = 192 << 20, 96 << 20 // for all calls, and for those of one owner
	minReservation           = 64 << 10            // keeps small reads from locking the pool
	connectionSize           = 32 << 10            // the buffers of one connection
)

// If the pool is full, the owner that holds most memory loses its oldest call.
var memory = limit.NewPool(maxMemory, maxMemoryEach)

var errMemory = errors.New("the responses of the servers exceed the memory limit")

// reservation is the memory that one call holds.
type reservation struct {
	owner  limit.Client
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	slots    []*limit.Slot
	unused   int // bytes of the slots that are not yet in use
	released bool
}

type reservationKey struct{}

// Call runs f, one call of a Target or Users of the given kind. If f panics or exceeds the memory
// limit (see Reserve), Call returns a transient error. The calls of a delegated vault share one
// limit. Other calls share it if they have the same `owner`, such as the name of a server.
func Call(ctx context.Context, kind, owner string, f func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := &reservation{owner: limit.Client{{Name: cmp.Or(outbound.AllowlistOf(ctx).Vault, owner)}}, cancel: cancel}
	defer r.release()
	err := Recover(kind, func() error { return f(context.WithValue(ctx, reservationKey{}, r)) })
	if errors.Is(context.Cause(ctx), errMemory) { // even if err is nil: f may have skipped the server as down
		return &Error{Kind: kind, Step: "call", Message: errMemory.Error()}
	}
	return err
}

func (r *reservation) release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, slot := range r.slots {
		slot.Release()
	}
	r.released = true
}

// Reserve reserves `size` bytes until the enclosing Call returns. If they are not available, it
// cancels the call and returns an error. Outside of a Call it does nothing.
func Reserve(ctx context.Context, size int) error {
	r, ok := ctx.Value(reservationKey{}).(*reservation)
	if !ok {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.released {
		return context.Canceled
	}
	if size > r.unused {
		more := max(size-r.unused, minReservation)
		slot, ok := memory.Take(r.owner, more, func() { r.cancel(errMemory) })
		if !ok {
			r.cancel(errMemory)
			return errMemory
		}
		r.slots, r.unused = append(r.slots, slot), r.unused+more
	}
	r.unused -= size
	return nil
}

// Meter returns a connection that calls Reserve for what it reads. The `factor` argument estimates
// how many bytes of memory the driver needs at worst for each byte that it reads.
func Meter(ctx context.Context, conn net.Conn, factor int) net.Conn {
	return &meteredConn{conn, func(n int) error { return Reserve(ctx, n*factor) }}
}

type meteredConn struct {
	net.Conn
	reserve func(read int) error
}

func (c *meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if failed := c.reserve(n); failed != nil {
		return 0, failed
	}
	return n, err
}

// Recover calls f, and converts a panic into a transient error. Every goroutine that runs a
// database driver must use it, because a server's response can make a driver panic. An unrecovered
// panic would crash the leader, and then the next leader when it repeats the call.
func Recover(kind string, f func() error) (err error) {
	defer func() {
		if recover() != nil { // do not report the value, which may contain a secret
			err = &Error{Kind: kind, Step: "call", Message: "the target's code failed; this is a bug"}
		}
	}()
	return f()
}
