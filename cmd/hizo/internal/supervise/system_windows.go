package supervise

import (
	"errors"
	"os/exec"
	"syscall"
)

// On Windows, Run only waits for the command. Config.Updates is nil there, so nothing is signaled
// or reloaded.

// ParseSignal accepts only "TERM", the default for stopping a command.
func ParseSignal(name string) (syscall.Signal, error) {
	if name != "TERM" {
		return 0, errors.New("signals are not supported on Windows: omit this flag")
	}
	return syscall.SIGTERM, nil
}

func signalName(sig syscall.Signal) string { return sig.String() }

func cancelAsGroup(*exec.Cmd) {}
