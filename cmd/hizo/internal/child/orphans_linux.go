package child

import (
	"os"
	"os/signal"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// reapOrphans makes this process the parent of the orphans that its children leave, and collects their exit status until over is
// closed. A zombie would count against the user's limit of processes. As process 1 of a container, this process has no choice.
func reapOrphans(over <-chan struct{}) {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // if it fails, init gets them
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

// childInfo is the beginning of siginfo_t for SIGCHLD (sigaction(2)). unix.Siginfo does not name the process id.
type childInfo struct {
	_   [3]int32
	_   [0]uintptr // the union is aligned like a pointer
	pid int32
}

// reapEnded reaps the orphans that have ended. It returns false if an owned child is in the way: the kernel shows one ended child
// at a time.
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
