package child

import (
	"os"
	"os/signal"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// reapOrphans makes this process a subreaper and reaps orphaned descendants until the given channel
// is closed. Zombies would count against the user's process limit. As PID 1 of a container, this
// process inherits orphans in any case.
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

// childInfo is the beginning of siginfo_t for SIGCHLD (sigaction(2)). unix.Siginfo does not name
// the process id.
type childInfo struct {
	_   [3]int32
	_   [0]uintptr // the union is aligned like a pointer
	pid int32
}

// reapEnded reaps the orphans that have exited. It returns false if an exited child that other code
// waits for (see owned) is in the way, because waitid reports one exited child at a time.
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
