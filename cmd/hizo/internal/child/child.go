//go:build unix

// Package child runs commands as child processes, as a shell does. Each child has a process group
// of its own and gets the terminal and the signals of this process. Its output can be masked.
//
//   - Without a terminal, or without masking, the child inherits the standard streams of this
//     process. If this process is in the foreground of its terminal, the child becomes the
//     foreground process group.
//   - If masked output goes to a terminal, the child gets a terminal of its own (a PTY) in a
//     session of its own. Window sizes, keys and ^C are passed on. ^Z stops the child and this
//     process, as a shell expects.
//   - A Supervisor starts children one after another, so that a command can be restarted.
//
// A child counts as exited when its main process has exited. Other processes in its group are
// terminated only by Stop. If this process is killed (SIGKILL), the child keeps running, but its
// masked output is no longer read.
package child

import (
	"fmt"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Check returns an error if an argument cannot be passed to the command unchanged. That can happen
// only on Windows, so this implementation always returns nil.
func (Command) Check() error { return nil }

// Replace replaces this process by the command (exec). It returns only if that fails.
func (c Command) Replace() error {
	for _, fd := range c.descriptors() {
		if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0); err != nil {
			return &StartError{err}
		}
	}
	return &StartError{syscall.Exec(c.Path, c.Argv, c.Env)}
}

// Raise terminates this process with the same signal that killed the child. It does so only for
// SIGHUP, SIGINT, SIGTERM and SIGKILL, because the Go runtime would intercept other signals. Raise
// does nothing if this process is PID 1, which cannot kill itself with a signal. Close the
// Supervisor before calling Raise.
func (s Status) Raise() {
	switch s.Signal {
	case unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGKILL:
		if pid := unix.Getpid(); pid != 1 && unix.Kill(pid, s.Signal) == nil {
			time.Sleep(time.Second) // wait to be terminated: the signal may be delivered to another thread
		}
	}
}

func (s Status) String() string {
	if s.Signal != 0 {
		return fmt.Sprintf("terminated by %s", unix.SignalName(s.Signal))
	}
	return fmt.Sprintf("exited with %d", s.Code)
}

// Child is a running command.
type Child struct {
	supervisor *Supervisor
	pid        int      // process ID, which is also the process group ID
	pty        *os.File // master side of the child's PTY, or nil if it has none
	outputs    outputs
	started    time.Time
	killed     atomic.Bool // whether Stop has finished terminating the process group

	exited chan struct{} // closed when the main process has exited and status is set
	done   chan struct{} // closed when the child has exited and its output has been written
	reaped chan struct{} // closed when this process has reaped all of its children in the process group
	status Status
}

// Pid returns the child's process ID, which is also its process group ID.
func (c *Child) Pid() int { return c.pid }

// Done returns a channel that is closed when the child has exited and its output has been written.
func (c *Child) Done() <-chan struct{} { return c.done }

// Status waits for the child to exit and returns its exit status. If the child succeeded but this
// process failed to write some of the child's masked output, Status returns exit code 1. The child
// itself cannot detect that write failure.
func (c *Child) Status() Status {
	<-c.exited
	if c.status == (Status{}) && c.outputs.lost.Load() {
		return Status{Code: 1}
	}
	return c.status
}

// Signal sends a signal to the child's process group, if it still exists.
func (c *Child) Signal(sig syscall.Signal) { _ = unix.Kill(-c.pid, sig) }

// watch collects the exit status of the child and of orphaned processes in its process group. It
// also detects when the child is suspended, for example by ^Z.
func (c *Child) watch() {
	defer close(c.reaped)
	for leader := true; ; {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-c.pid, &status, unix.WUNTRACED, nil)
		if err == unix.ECHILD && leader { // the child has moved to another process group
			pid, err = unix.Wait4(c.pid, &status, unix.WUNTRACED, nil)
		}
		switch {
		case err == unix.EINTR, err == nil && pid != c.pid:
			continue
		case err == nil && status.Stopped():
			c.supervisor.stopped(c, status.StopSignal())
			continue
		case !leader:
			return
		case err != nil: // the child was reaped elsewhere in this program, which is a bug
			c.status = Status{Code: 1}
		case status.Signaled():
			c.status = Status{Signal: status.Signal()}
		default:
			c.status = Status{Code: status.ExitStatus()}
		}
		leader = false
		disown(c.pid)
		c.supervisor.ended(c)
		close(c.exited)
		go func() {
			if c.status.Signal == unix.SIGHUP {
				c.outputs.terminating.Store(true)
			}
			c.outputs.drain(c.abandoned)
			close(c.done)
		}()
	}
}

// abandoned reports whether the child was asked to end, and only descendants that have left its
// process group can still write output. No forwarded signal reaches those.
func (c *Child) abandoned() bool {
	return c.killed.Load() || c.outputs.terminating.Load() && c.groupEmpty()
}

// groupPoll is how often Stop checks whether the process group is empty. Polling is needed because
// wait(2) works only for our own children.
const groupPoll = 20 * time.Millisecond

// Stop terminates the child's whole process group. It sends sig, waits up to the grace period, and
// then sends SIGKILL to any remaining processes. If the grace period is 0, only SIGKILL is sent.
// Stop returns when the child is done. It does not wait for masked output that is not being read.
func (c *Child) Stop(sig syscall.Signal, grace time.Duration) Status {
	if grace > 0 {
		c.Signal(sig)
		c.Signal(unix.SIGCONT) // a suspended process must be resumed before it can handle sig
		c.awaitGroup(grace)
	}
	if !c.groupEmpty() {
		c.Signal(unix.SIGKILL)
	}
	c.killed.Store(true)
	c.outputs.terminating.Store(true)
	<-c.done
	return c.status
}

// awaitGroup waits until the process group is empty, or the timeout expires.
func (c *Child) awaitGroup(most time.Duration) {
	deadline := time.NewTimer(most)
	defer deadline.Stop()
	select {
	case <-c.reaped:
	case <-deadline.C:
		return
	}
	tick := time.NewTicker(groupPoll)
	defer tick.Stop()
	for !c.groupEmpty() {
		select {
		case <-tick.C:
		case <-deadline.C:
			return
		}
	}
}

// groupEmpty reports whether the child's process group is empty. It probes the group ID with signal
// 0. The kernel does not reuse that ID while the group has members.
func (c *Child) groupEmpty() bool {
	select {
	case <-c.reaped:
		return unix.Kill(-c.pid, 0) == unix.ESRCH
	default:
		return false
	}
}
