package child

import (
	"context"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// probeWait is how long to wait before forwarding a signal to the child. During the wait,
	// signalProbe can detect that the signal was sent to every process of the job. The child has
	// then already received it, so it is not forwarded.
	probeWait = 250 * time.Millisecond
	// probeMemory is the maximum time between the same signal reaching signalProbe's idle process
	// and reaching this process, for the two to be treated as one broadcast.
	probeMemory = time.Second
)

// signalProbe detects whether a signal was sent to every process of the job, as systemd and Slurm
// do. The child has then already received the signal, and must not get it twice. The probe runs an
// idle process alongside the child, and checks whether the same signal killed the idle process.
//
// Only such broadcasts must reach the idle process. It is /bin/cat, so `killall hizo` does not
// match it. It runs in its own session, so signals to the job's process group do not reach it. If
// /bin/cat is missing, every signal is forwarded.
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
			// Pause before starting the next idle process, because systemd keeps sending the signal
			// as long as it finds new processes.
			select {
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

// saw reports whether the probe's idle process also received sig after `started`, the child's start
// time. It waits up to probeWait for that to happen.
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
