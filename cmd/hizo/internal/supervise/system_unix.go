//go:build unix

package supervise

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// uncatchable are the signals that a command can't handle.
var uncatchable = []syscall.Signal{unix.SIGKILL, unix.SIGSTOP}

// ParseSignal reads "HUP" or "SIGHUP".
func ParseSignal(name string) (syscall.Signal, error) {
	upper := strings.ToUpper(name)
	if !strings.HasPrefix(upper, "SIG") {
		upper = "SIG" + upper
	}
	sig := unix.SignalNum(upper)
	if sig == 0 || slices.Contains(uncatchable, sig) {
		return 0, fmt.Errorf("%q is not a signal that a command can handle: use a name such as HUP, USR1 or TERM", name)
	}
	return sig, nil
}

func signalName(sig syscall.Signal) string { return unix.SignalName(sig) }

// cancelAsGroup makes the cancellation of a command's context kill its whole process group.
func cancelAsGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
}
