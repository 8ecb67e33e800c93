//go:build unix

package child

import (
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"
)

// Supervisor starts children one after another. It gives each the terminal and the signals of this
// process.
type Supervisor struct {
	// Sends lists the signals that the caller sends to children. If SIGHUP or SIGINT is ignored in
	// this process, as under nohup, children ignore it too, unless Sends lists it.
	Sends []os.Signal

	ignored []os.Signal
	streams Streams
	probe   *signalProbe
	signals chan os.Signal
	tty     *terminal // terminal of this process, or nil

	mu    sync.Mutex
	child *Child // the most recently started child
	keys  bool   // whether the goroutine that forwards keyboard input (passKeys) is running
	over  chan struct{}
}

// forwardedSignals returns the signals that are forwarded to the child. It excludes:
//   - SIGURG, which the Go runtime uses, and the signals that C libraries use.
//   - SIGCHLD, which reports on the child, and SIGPIPE, which concerns our own output.
//   - SIGTTIN and SIGTTOU, which must stop this process when it uses the terminal in the
//     background. If they were caught, the kernel would restart the system call forever.
func forwardedSignals() []os.Signal {
	var out []os.Signal
	for n := syscall.Signal(1); n <= 64; n++ {
		switch n {
		case unix.SIGKILL, unix.SIGSTOP, unix.SIGURG, unix.SIGCHLD, unix.SIGPIPE, unix.SIGTTIN, unix.SIGTTOU, 32, 33,
			34:
		default:
			out = append(out, n)
		}
	}
	return out
}

// NewSupervisor returns a Supervisor. It catches signals from now on, so that none is lost before
// the first child has started.
func NewSupervisor(s Streams) *Supervisor {
	ReserveDescriptors()
	k := &Supervisor{streams: s, signals: make(chan os.Signal, 64), over: make(chan struct{})}
	k.tty = openTerminal(s.In)
	for _, sig := range []os.Signal{unix.SIGHUP, unix.SIGINT} {
		if signal.Ignored(sig) {
			k.ignored = append(k.ignored, sig)
		}
	}
	signal.Notify(k.signals, forwardedSignals()...)
	reapOrphans(k.over)
	k.probe = newSignalProbe()
	return k
}

// Close restores the terminal and stops catching signals.
func (k *Supervisor) Close() {
	signal.Stop(k.signals)
	k.probe.close()
	close(k.over)
	if k.tty != nil {
		k.tty.close()
	}
}

// Signals returns the channel of signals that this process receives. The caller must pass each
// signal to Forward.
func (k *Supervisor) Signals() <-chan os.Signal { return k.signals }

// Start starts a command. The previous child must be done.
func (k *Supervisor) Start(cmd Command) (*Child, error) {
	c := &Child{supervisor: k, exited: make(chan struct{}), done: make(chan struct{}), reaped: make(chan struct{})}
	files := []*os.File{k.streams.In, k.streams.Out, k.streams.Err}
	attr := &syscall.SysProcAttr{Setpgid: true}
	// the child's ends of the pipes or PTY; this process closes its copies after starting the child
	var theirs []*os.File
	defer func() {
		for _, f := range theirs {
			f.Close()
		}
	}()
	if cmd.Masks != nil {
		var err error
		if theirs, err = c.connect(files, attr); err != nil {
			c.outputs.close()
			return nil, err
		}
	}
	if c.pty == nil && k.tty != nil && k.tty.inForeground() {
		attr.Foreground, attr.Ctty = true, k.tty.fd
	}
	if c.pty != nil && k.tty != nil {
		// Switch our terminal to raw mode before the child writes. Otherwise both the child's PTY
		// and our terminal would convert line endings.
		k.tty.makeRaw()
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if inherited := slices.DeleteFunc(slices.Clone(k.ignored), k.sends); len(inherited) > 0 {
		signal.Ignore(inherited...)
		// Once the child has inherited the "ignore" setting, catch these signals again. They must
		// still be forwarded, because the child may install a handler for them.
		defer signal.Notify(k.signals, inherited...)
	}
	err := own(func() (_ int, err error) {
		c.started = time.Now()
		c.pid, err = cmd.start(files, attr)
		return c.pid, err
	})
	if err != nil {
		c.outputs.close()
		return nil, &StartError{err}
	}
	if cmd.Last {
		releaseInherited()
	}
	k.child = c
	c.outputs.start(cmd.Masks)
	if c.pty != nil && k.tty != nil && !k.keys {
		k.keys = true
		go k.passKeys()
	}
	go c.watch()
	return c, nil
}

// connect routes the child's output through this process, which masks secret values in it. The
// child gets a PTY if our output is a terminal, and a pipe otherwise. connect returns the child's
// ends of the PTY or pipes.
func (c *Child) connect(files []*os.File, attr *syscall.SysProcAttr) (theirs []*os.File, err error) {
	streams := c.supervisor.streams
	outs := []*os.File{streams.Out, streams.Err}
	for i, out := range outs {
		fd := i + 1
		switch {
		case !isTerminal(out):
			w, err := c.outputs.pipe(out)
			if err != nil {
				return theirs, err
			}
			files[fd], theirs = w, append(theirs, w)
		case c.pty != nil:
			files[fd] = files[attr.Ctty]
		default:
			ours, slave, err := pty.Open()
			if err != nil {
				return theirs, err
			}
			c.pty = ours
			c.outputs.add(ours, out)
			files[fd], theirs = slave, append(theirs, slave)
			_ = pty.InheritSize(out, ours) // the PTY also works without a window size
			// Start the child in a new session, with the PTY as its controlling terminal. Ctty is
			// the descriptor number in the child.
			*attr = syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: fd}
			if isTerminal(streams.In) {
				files[0] = slave
			}
		}
	}
	return theirs, nil
}

func (k *Supervisor) sends(sig os.Signal) bool { return slices.Contains(k.Sends, sig) }

func (k *Supervisor) newest() *Child {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.child
}

// Forward passes a signal on to the child's process group. It skips signals that the child has
// already received because the sender signaled every process of the job, as systemd and Slurm do.
func (k *Supervisor) Forward(sig os.Signal) {
	n, ok := sig.(syscall.Signal)
	c := k.newest()
	if !ok || c == nil {
		return
	}
	exited := false
	select {
	case <-c.exited:
		exited = true
	default:
	}
	if n == unix.SIGTERM || n == unix.SIGINT || n == unix.SIGQUIT || n == unix.SIGHUP && exited {
		c.outputs.terminating.Store(true)
	}
	switch {
	case n == unix.SIGHUP && k.sends(sig) && slices.Contains(k.ignored, sig): // nohup must protect the child
	case n == unix.SIGWINCH && c.pty != nil: // resizing the PTY makes the kernel send SIGWINCH to the child
		c.resize()
	case n == unix.SIGTSTP:
		// A child with a PTY leads its own session, so the kernel ignores SIGTSTP for it. Send
		// SIGSTOP instead.
		if c.pty != nil {
			n = unix.SIGSTOP
		}
		c.Signal(n)
		k.suspend(unix.Getpid())
	case n == unix.SIGCONT:
		k.resume(c)
		c.Signal(n)
	case !k.probe.saw(n, c.started):
		c.Signal(n)
	}
}

func (c *Child) resize() {
	for _, out := range []*os.File{c.supervisor.streams.Out, c.supervisor.streams.Err} {
		if isTerminal(out) {
			_ = pty.InheritSize(out, c.pty) // ignore the error: the terminal may have been closed
			return
		}
	}
}

// suspend restores the terminal settings and sends SIGSTOP to `whom`. Pass this process's PID to
// stop only this process, or 0 to stop its whole process group. Forward handles the SIGCONT that
// resumes it.
func (k *Supervisor) suspend(whom int) {
	if k.tty != nil {
		k.tty.park()
	}
	_ = unix.Kill(whom, unix.SIGSTOP)
}

// resume prepares the terminal for the child again, if this process is in the foreground.
func (k *Supervisor) resume(c *Child) {
	if k.tty == nil {
		return
	}
	k.tty.unpark()
	if !k.tty.inForeground() {
		return
	}
	if c.pty == nil {
		k.tty.setForeground(c.pid)
		return
	}
	c.resize()
	k.tty.makeRaw()
}

// stopped handles a child that was suspended by a signal. On a terminal, this process suspends
// itself too, because the shell is waiting for this process and not for the child.
func (k *Supervisor) stopped(c *Child, sig syscall.Signal) {
	switch {
	case k.tty == nil || sig == unix.SIGSTOP:
		// There is nothing to do. Without a terminal, the user cannot have pressed ^Z. If the child
		// got SIGSTOP from this package, the code that sent it also suspends this process.
	case c.pty == nil && (sig == unix.SIGTTIN || sig == unix.SIGTTOU) && k.tty.inForeground():
		// The child was suspended for using the terminal from the background. The shell has since
		// moved this process to the foreground, so give the terminal to the child and resume the
		// child.
		k.tty.setForeground(c.pid)
		c.Signal(unix.SIGCONT)
	default:
		k.suspend(0)
	}
}

// ended moves this process back to the terminal's foreground after the child has exited.
func (k *Supervisor) ended(c *Child) {
	if k.tty != nil && c.pty == nil {
		k.tty.reclaimFrom(c.pid)
	}
}
