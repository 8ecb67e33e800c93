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

// terminal is the terminal that this process reads from. Its methods block the SIGTTOU signal while
// they change the terminal's settings. If SIGTTOU were left at its default, it would suspend this
// process. If it were caught, the kernel would restart the system call forever.
type terminal struct {
	fd     int
	group  int         // process group of this process
	before *term.State // original terminal settings

	mu     sync.Mutex
	isRaw  bool // whether the terminal is in raw mode
	parked bool // disables makeRaw while this process is being suspended
	closed bool // disables makeRaw permanently
}

// openTerminal returns a terminal for f, or nil if f is not a terminal.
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
	// The error is ignored. It means that the terminal is closed or the process group no longer
	// exists.
	withoutSIGTTOU(func() { _ = unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group) })
}

// reclaimFrom moves this process to the foreground if the given process group is currently in the
// foreground.
func (t *terminal) reclaimFrom(group int) {
	if t.foreground() == group {
		t.setForeground(t.group)
	}
}

// makeRaw puts the terminal into raw mode, so that the child's PTY interprets the keystrokes.
func (t *terminal) makeRaw() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isRaw || t.parked || t.closed || !t.inForeground() {
		return
	}
	t.isRaw = true
	// if this fails, the only effect is that input is echoed twice
	withoutSIGTTOU(func() { _, _ = term.MakeRaw(t.fd) })
}

// restore restores the original terminal settings, if this process is in the foreground.
func (t *terminal) restore() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isRaw = false
	if t.inForeground() {
		withoutSIGTTOU(func() { _ = term.Restore(t.fd, t.before) })
	}
}

// park restores the terminal settings before this process is suspended. It also makes makeRaw a
// no-op until unpark is called. Otherwise another goroutine could re-enable raw mode just before
// the process stops, and leave the shell with the wrong settings.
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

// readable reports whether this process may read from the terminal.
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

// keyPoll is how long passKeys waits for input before it checks again whether this process is in
// the foreground.
const keyPoll = 200 * time.Millisecond

// passKeys copies terminal input to the current child's PTY while this process is in the
// foreground. Reading in the background would make the kernel stop this process.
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
		if n <= 0 || err != nil { // the terminal was closed; the child gets SIGHUP
			return
		}
		k.forwardKeys(keys[:n])
		clear(keys[:n])
	}
}

// forwardKeys writes terminal input to the child's PTY. It handles the suspend key (^Z) itself, by
// stopping the child and this process. Passing the key on would not work, because the child leads
// its own session, and the kernel ignores SIGTSTP for it.
func (k *Supervisor) forwardKeys(keys []byte) {
	c := k.newest()
	for len(keys) > 0 {
		n := len(keys)
		susp, ok := suspendKey(c.pty)
		if i := bytes.IndexByte(keys, susp); ok && i >= 0 {
			n = i
		}
		if n > 0 {
			_, _ = c.pty.Write(keys[:n]) // ignore the error, which means that the child has exited
		}
		keys = keys[n:]
		if len(keys) == 0 {
			return
		}
		keys = keys[1:]
		if group, err := unix.IoctlGetInt(int(c.pty.Fd()), unix.TIOCGPGRP); err == nil && group != c.pid {
			// Another process group is in the PTY's foreground, as when the child is a shell that
			// runs a job. Pass the suspend key on, so that the PTY suspends that job.
			_, _ = c.pty.Write([]byte{susp})
			continue
		}
		c.Signal(unix.SIGSTOP)
		k.suspend(0)
	}
}
