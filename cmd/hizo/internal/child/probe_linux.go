package child

import (
	"context"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// probeWait is how long forwarding a signal is delayed, in case the sender is still signaling
	// the other processes of the job.
	probeWait = 250 * time.Millisecond
	// probeMemory is the time window in which a signal that the probe received counts as the same
	// event as a signal that this process received.
	probeMemory = time.Second
)

// signalProbe detects whether a signal was sent to every process of the job, as systemd and Slurm
// do. In that case the child has already received it. The kernel does not report who else received
// a signal, so an idle process runs beside the child, and its exit status reveals the signal.
//
// The idle process is cat, not this program, so that `killall hizo` does not reach it. It runs in
// its own session, so signals to a process group do not reach it. Without /bin/cat, every signal is
// forwarded.
type signalProbe struct {
	seen chan observedSignal
	stop context.CancelFunc
	done chan struct{}
}

type observedSignal struct {
	signal syscall.Signal
	at     time.Time
}

// newSignalProbe starts a probe. It returns once the first idle process is running or has failed to
// start.
func newSignalProbe() *signalProbe {
	ctx, stop := context.WithCancel(context.Background())
	w := &signalProbe{seen: make(chan observedSignal, 8), stop: stop, done: make(chan struct{})}
	first := startIdle(ctx)
	go func() {
		defer close(w.done)
		for cmd := first; cmd != nil; cmd = startIdle(ctx) {
			_ = cmd.Wait()
			disown(cmd.Process.Pid)
			if cmd.ProcessState == nil || cmd.ProcessState.Exited() {
				return
			}
			select {
			case w.seen <- observedSignal{cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(), time.Now()}:
			default:
			}
			select { // systemd keeps signaling as long as it finds new processes
			case <-time.After(probeWait):
			case <-ctx.Done():
			}
		}
	}()
	return w
}

// startIdle starts an idle process that exits when ctx is done or this process exits. It returns
// nil if the process cannot be started.
func startIdle(ctx context.Context) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/bin/cat")
	cmd.Env, cmd.Dir, cmd.SysProcAttr = []string{}, "/", &syscall.SysProcAttr{Setsid: true}
	if _, err := cmd.StdinPipe(); err != nil || startOwned(cmd) != nil {
		return nil
	}
	_ = unix.Prlimit(cmd.Process.Pid, unix.RLIMIT_CORE, &unix.Rlimit{}, nil) // prevent a core dump after SIGQUIT
	return cmd
}

// saw reports whether the probe also received sig after the child was started. It waits up to
// probeWait.
func (w *signalProbe) saw(sig syscall.Signal, started time.Time) bool {
	switch sig {
	case unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2:
	default:
		return false
	}
	for over := time.After(probeWait); ; {
		select {
		case s := <-w.seen:
			if s.signal == sig && s.at.After(started) && time.Since(s.at) < probeMemory {
				return true
			}
		case <-w.done:
			return false
		case <-over:
			return false
		}
	}
}

func (w *signalProbe) close() {
	w.stop()
	<-w.done
}
