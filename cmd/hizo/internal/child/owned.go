package child

import (
	"os/exec"
	"sync"
)

// owned is the set of child processes that a Supervisor must not reap as orphans, because other
// code waits for their exit status. The set is global because children belong to the whole process.
var owned = struct {
	sync.Mutex
	pids map[int]bool
}{pids: map[int]bool{}}

// own calls `start`, which must start a process and return its PID. It adds the PID to the `owned`
// set, so that the Supervisor does not reap that process as an orphan. The caller must wait for the
// process and then call disown.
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

// Run is like cmd.Run, but is safe while a Supervisor is active. With cmd.Run, the Supervisor could
// reap the command and lose its exit status.
func Run(cmd *exec.Cmd) error {
	if err := startOwned(cmd); err != nil {
		return err
	}
	defer disown(cmd.Process.Pid)
	return cmd.Wait()
}
