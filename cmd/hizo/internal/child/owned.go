package child

import (
	"os/exec"
	"sync"
)

// owned holds the children whose exit status another part of this program waits for. A Supervisor
// reaps all others as orphans. It is global because children belong to the whole process.
var owned = struct {
	sync.Mutex
	pids map[int]bool
}{pids: map[int]bool{}}

// own calls start, which starts a process and returns its id. The caller waits for the process, and
// then calls disown.
func own(start func() (int, error)) error {
	owned.Lock()
	defer owned.Unlock()
	pid, err := start()
	if err == nil {
		owned.pids[pid] = true
	}
	return err
}

func disown(pid int) {
	owned.Lock()
	defer owned.Unlock()
	delete(owned.pids, pid)
}

func startOwned(cmd *exec.Cmd) error {
	return own(func() (int, error) {
		if err := cmd.Start(); err != nil {
			return 0, err
		}
		return cmd.Process.Pid, nil
	})
}

// Run is cmd.Run for a process that may have a Supervisor. The Supervisor would otherwise take the
// command's exit status.
func Run(cmd *exec.Cmd) error {
	if err := startOwned(cmd); err != nil {
		return err
	}
	defer disown(cmd.Process.Pid)
	return cmd.Wait()
}
