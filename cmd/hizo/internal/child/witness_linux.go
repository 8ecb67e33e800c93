package child

import (
	"context"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// witnessWait is how long a signal is held back, while its sender may still be going through the processes of the job.
	witnessWait = 250 * time.Millisecond
	// witnessMemory is how long a signal to the witness can explain one to this process.
	witnessMemory = time.Second
)

// witness finds out whether a signal went to every process of the job, as systemd and Slurm send it. The child then has the signal
// already. The kernel does not say who else got a signal, so an idle process stands beside the child, and ends by what it gets.
//
// That process is cat, not this program: `killall hizo` must not reach it. It has a session of its own, so no signal to a process
// group reaches it. Without /bin/cat every signal is passed on.
type witness struct {
	seen chan sighting
	stop context.CancelFunc
	done chan struct{}
}

type sighting struct {
	signal syscall.Signal
	at     time.Time
}

// newWitness returns when the first idle process runs, or could not be started.
func newWitness() *witness {
	ctx, stop := context.WithCancel(context.Background())
	w := &witness{seen: make(chan sighting, 8), stop: stop, done: make(chan struct{})}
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
			case w.seen <- sighting{cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(), time.Now()}:
			default:
			}
			select { // systemd goes on as long as it finds new processes
			case <-time.After(witnessWait):
			case <-ctx.Done():
			}
		}
	}()
	return w
}

// startIdle starts a process that ends with ctx or with this process. It returns nil if that fails.
func startIdle(ctx context.Context) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/bin/cat")
	cmd.Env, cmd.Dir, cmd.SysProcAttr = []string{}, "/", &syscall.SysProcAttr{Setsid: true}
	if _, err := cmd.StdinPipe(); err != nil || startOwned(cmd) != nil {
		return nil
	}
	_ = unix.Prlimit(cmd.Process.Pid, unix.RLIMIT_CORE, &unix.Rlimit{}, nil) // no core dump after SIGQUIT
	return cmd
}

// saw reports whether the witness got this signal too, after the child was started. It waits for that up to witnessWait.
func (w *witness) saw(sig syscall.Signal, started time.Time) bool {
	switch sig {
	case unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2:
	default:
		return false
	}
	for over := time.After(witnessWait); ; {
		select {
		case s := <-w.seen:
			if s.signal == sig && s.at.After(started) && time.Since(s.at) < witnessMemory {
				return true
			}
		case <-w.done:
			return false
		case <-over:
			return false
		}
	}
}

func (w *witness) close() {
	w.stop()
	<-w.done
}
