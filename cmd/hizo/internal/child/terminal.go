//go:build unix

package child

import (
	"bytes"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

func isTerminal(f *os.File) bool { return f != nil && term.IsTerminal(int(f.Fd())) }

// terminal is the terminal that this process reads from. SIGTTOU is blocked while it is changed:
// otherwise the signal would stop this process, or, if caught, make the kernel repeat the call
// forever.
type terminal struct {
	fd     int
	group  int         // process group of this process
	before *term.State // settings at the start

	mu     sync.Mutex
	isRaw  bool // makeRaw has changed the settings
	parked bool // makeRaw is disabled, because this process is about to stop
	closed bool // makeRaw is disabled permanently
}

// openTerminal returns nil if f is not a terminal.
func openTerminal(f *os.File) *terminal {
	if !isTerminal(f) {
		return nil
	}
	before, err := term.GetState(int(f.Fd()))
	if err != nil {
		return nil
	}
	return &terminal{fd: int(f.Fd()), group: unix.Getpgrp(), before: before}
}

// foreground returns the process group that may use the terminal, or 0 if the terminal belongs to
// another session.
func (t *terminal) foreground() int {
	group, err := unix.IoctlGetInt(t.fd, unix.TIOCGPGRP)
	if err != nil {
		return 0
	}
	return group
}

// inForeground reports whether this process is in the foreground.
func (t *terminal) inForeground() bool { return t.foreground() == t.group }

// setForeground puts a process group into the foreground.
func (t *terminal) setForeground(group int) {
	// fails if the terminal or the group has gone
	withoutSIGTTOU(func() { _ = unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group) })
}

// reclaimFrom puts this process into the foreground if the given group is there.
func (t *terminal) reclaimFrom(group int) {
	if t.foreground() == group {
		t.setForeground(t.group)
	}
}

// makeRaw puts the terminal into raw mode, so that the child's own terminal interprets the keys.
func (t *terminal) makeRaw() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isRaw || t.parked || t.closed || !t.inForeground() {
		return
	}
	t.isRaw = true
	withoutSIGTTOU(func() { _, _ = term.MakeRaw(t.fd) }) // on failure, keys are merely echoed twice
}

// restore sets the terminal as it was at the start, if this process is in the foreground.
func (t *terminal) restore() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isRaw = false
	if t.inForeground() {
		withoutSIGTTOU(func() { _ = term.Restore(t.fd, t.before) })
	}
}

// park restores the terminal and keeps it so until unpark. A stop takes a moment to reach all
// threads of this process, and in that moment none of them may change the terminal, which the shell
// uses next.
func (t *terminal) park() {
	t.mu.Lock()
	t.parked = true
	t.mu.Unlock()
	t.restore()
}

func (t *terminal) unpark() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.parked = false
}

// readable reports whether this process may read keys.
func (t *terminal) readable() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.parked && t.inForeground()
}

func (t *terminal) close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.restore()
}

// keyPoll is how long passKeys waits for keys before it checks again whether this process is in the
// foreground.
const keyPoll = 200 * time.Millisecond

// passKeys copies keys to the newest child's terminal while this process is in the foreground. In
// the background the kernel would stop this process for reading.
func (k *Supervisor) passKeys() {
	keys := make([]byte, 4096)
	for {
		select {
		case <-k.over:
			return
		default:
		}
		if !k.tty.readable() {
			time.Sleep(keyPoll)
			continue
		}
		k.tty.makeRaw() // a shell may have put this process into the foreground without a signal
		poll := []unix.PollFd{{Fd: int32(k.tty.fd), Events: unix.POLLIN}}
		if n, err := unix.Poll(poll, int(keyPoll/time.Millisecond)); n == 0 || err == unix.EINTR {
			continue
		}
		n, err := unix.Read(k.tty.fd, keys)
		if err == unix.EINTR || err == unix.EAGAIN {
			continue
		}
		if n <= 0 || err != nil { // the terminal is gone: the child learns it by SIGHUP
			return
		}
		k.forwardKeys(keys[:n])
		clear(keys[:n])
	}
}

// forwardKeys passes keys on. The suspend key (^Z) stops the child and this process. The child's
// own terminal could not do that, because the kernel does not let it stop the leader of its
// session.
func (k *Supervisor) forwardKeys(keys []byte) {
	c := k.newest()
	for len(keys) > 0 {
		n := len(keys)
		susp, ok := suspendKey(c.pty)
		if i := bytes.IndexByte(keys, susp); ok && i >= 0 {
			n = i
		}
		if n > 0 {
			_, _ = c.pty.Write(keys[:n]) // fails if the child has ended
		}
		keys = keys[n:]
		if len(keys) == 0 {
			return
		}
		keys = keys[1:]
		if group, err := unix.IoctlGetInt(int(c.pty.Fd()), unix.TIOCGPGRP); err == nil && group != c.pid {
			_, _ = c.pty.Write([]byte{susp}) // the child is a shell and one of its jobs is in the foreground
			continue
		}
		c.Signal(unix.SIGSTOP)
		k.suspend(0)
	}
}
