// Package probe adds failpoints, an adjustable clock and a seal that can fail to test builds of
// hizod. At an armed failpoint, the process kills itself. The chaos test controls these features
// through a page of shared memory (see Control).
package probe

import (
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Env is the environment variable with the path of the shared-memory file (see Control). If it is
// unset, the probes do nothing.
const Env = "HIZO_CHAOS_CONTROL"

// Control is a page of memory that the chaos test shares with one node's process, to control its
// failpoints, its clock and its seal. Both sides read and write it.
type Control struct {
	clock atomic.Int64  // clock offset, in nanoseconds
	armed atomic.Uint64 // armed failpoint, as a 1-based index into Points; 0 means none
	pass  atomic.Int64  // how many more times the process may pass the armed failpoint before it kills itself
	held  atomic.Uint64 // failpoint at which the process blocks, as a 1-based index into Points; 0 means none
	fired atomic.Uint64 // how often the process has killed itself
	wrong atomic.Uint64 // how often the process has read a skewed clock
	hits  [maxPoints]atomic.Uint64

	seal         atomic.Uint64 // a SealMode
	sealFailures atomic.Uint64
}

const (
	maxPoints = 128
	pageSize  = 4096
)

var _ [pageSize - unsafe.Sizeof(Control{})]struct{} // checks at compile time that Control fits into the page

// Open memory-maps the file at path as a Control. It creates the file if necessary.
func Open(path string) (*Control, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := f.Truncate(pageSize); err != nil {
		return nil, err
	}
	page, err := unix.Mmap(int(f.Fd()), 0, pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	return (*Control)(unsafe.Pointer(&page[0])), nil
}

// Arm makes the process kill itself at the named failpoint. The first `pass` hits of the failpoint
// have no effect.
func (c *Control) Arm(point string, pass int) {
	c.pass.Store(int64(pass))
	c.armed.Store(uint64(pointNumbers()[point]))
}

// Hold blocks any goroutine that reaches the failpoint, until Hold("") is called.
func (c *Control) Hold(point string) { c.held.Store(uint64(pointNumbers()[point])) }

// Disarm undoes Arm.
func (c *Control) Disarm() { c.armed.Store(0) }

// Fired returns how often the process has killed itself.
func (c *Control) Fired() uint64 { return c.fired.Load() }

// Hits returns how often the process has reached a failpoint.
func (c *Control) Hits(point string) uint64 { return c.hits[pointNumbers()[point]].Load() }

// Skewed returns how often the process has read a skewed clock.
func (c *Control) Skewed() uint64 { return c.wrong.Load() }

// SetClock sets the offset of the process's clock from the machine's clock. The offset may be
// negative.
func (c *Control) SetClock(ahead time.Duration) { c.clock.Store(int64(ahead)) }

// Clock returns the offset from SetClock.
func (c *Control) Clock() time.Duration { return time.Duration(c.clock.Load()) }

// pointNumbers maps the name of each failpoint to its 1-based index in Points. Unknown names map to
// 0.
var pointNumbers = sync.OnceValue(func() map[string]int {
	m := make(map[string]int, len(Points))
	for i, name := range Points {
		m[name] = i + 1
	}
	return m
})

// control returns the Control of this process, or nil if the environment variable Env is unset.
var control = sync.OnceValue(func() *Control {
	path := os.Getenv(Env)
	if path == "" {
		return nil
	}
	c, err := Open(path)
	if err != nil {
		panic("chaos control page: " + err.Error())
	}
	return c
})

// Hit marks a failpoint in the source. It kills the process if the failpoint is armed.
func Hit(point string) {
	c := control()
	if c == nil {
		return
	}
	number := pointNumbers()[point]
	c.hits[number].Add(1)
	for number != 0 && c.held.Load() == uint64(number) {
		time.Sleep(10 * time.Millisecond)
	}
	if number == 0 || c.armed.Load() != uint64(number) || c.pass.Add(-1) >= 0 {
		return
	}
	if !c.armed.CompareAndSwap(uint64(number), 0) {
		return
	}
	c.fired.Add(1)
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {} // block until SIGKILL takes effect
}

// Now returns the current time, shifted by the offset from Control.SetClock.
func Now() time.Time {
	if c := control(); c != nil {
		if ahead := c.clock.Load(); ahead != 0 {
			c.wrong.Add(1)
			return time.Now().Add(time.Duration(ahead))
		}
	}
	return time.Now()
}
