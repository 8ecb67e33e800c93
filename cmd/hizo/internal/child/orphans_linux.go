package child

import (
	"os"
	"os/signal"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// reapOrphans makes this process adopt its orphaned descendants, and reaps them until the `over`
// channel is closed. Unreaped processes would count against the user's process limit.
func reapOrphans(over <-chan struct{}) {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // if this fails, init reaps the orphans
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, unix.SIGCHLD)
	go func() {
		defer signal.Stop(ended)
		for {
			var again <-chan time.Time
			if !reapEnded() {
				again = time.After(groupPoll)
			}
			select {
			case <-ended:
			case <-again:
			case <-over:
				return
			}
		}
	}()
}

// childInfo mirrors the beginning of siginfo_t for SIGCHLD (sigaction(2)). It is needed because
// unix.Siginfo has no field for the process ID.
type childInfo struct {
	_   [3]int32
	_   [0]uintptr // padding: in C, pid is inside a union that is aligned like a pointer
	pid int32
}

// reapEnded reaps the orphaned processes that have exited. It stops early and returns false if it
// finds an exited child that is in the `owned` set. Only the code that started that child may reap
// it, and until then waitid keeps returning the same child.
func reapEnded() bool {
	owned.Lock()
	defer owned.Unlock()
	for {
		var info unix.Siginfo
		err := unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
		pid := int((*childInfo)(unsafe.Pointer(&info)).pid)
		if err != nil || pid == 0 {
			return true
		}
		if owned.pids[pid] {
			return false
		}
		_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil)
	}
}
