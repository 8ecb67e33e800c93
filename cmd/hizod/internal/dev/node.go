package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// process is one `hizod server` process.
type process struct {
	member
	dir    string
	exe    string
	config nodeConfig
	out    *reporter

	cmd  *exec.Cmd
	done chan struct{} // closed when the process has exited and its PID file is removed
}

// start starts the node in its own process group, so that Ctrl-C does not reach the node directly.
// `hizod dev` handles Ctrl-C and stops the nodes.
func (n *process) start() error {
	log, err := os.OpenFile(filepath.Join(n.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(n.exe, "server", "--config", n.config.path)
	cmd.Env = append(withoutHizo(), n.config.env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start node %s: %w", n.Name, err)
	}
	n.cmd, n.done = cmd, make(chan struct{})
	pidFile := filepath.Join(n.dir, "pid")
	err = atomicfile.Write(pidFile, []byte(strconv.Itoa(cmd.Process.Pid)+"\n"))
	go func() {
		_ = cmd.Wait() // cmd.ProcessState holds the result
		_ = removeFile(pidFile)
		close(n.done)
	}()
	return err
}

func (n *process) pid() int { return n.cmd.Process.Pid }

func (n *process) running() bool {
	select {
	case <-n.done:
		return false
	default:
		return true
	}
}

// exitStatus says how the process ended. Call it only after done is closed.
func (n *process) exitStatus() string {
	status, ok := n.cmd.ProcessState.Sys().(syscall.WaitStatus)
	switch {
	case ok && status.Signaled():
		return "was terminated by " + unix.SignalName(status.Signal())
	case n.cmd.ProcessState.Success():
		return "exited"
	default:
		return fmt.Sprintf("failed with exit code %d", n.cmd.ProcessState.ExitCode())
	}
}

// failure returns the error for a node that exited unexpectedly, with the last lines of its log.
func (n *process) failure() error {
	log := filepath.Join(n.dir, "log")
	return fmt.Errorf("node %s %s; the end of its log, %s:\n%s", n.Name, n.exitStatus(), log, tail(log, 8))
}

// stopNodes sends SIGTERM to all nodes, and SIGKILL to those that are still running after the
// timeout.
func stopNodes(nodes []*process, timeout time.Duration) error {
	var started []*process
	for _, n := range nodes {
		if n.cmd != nil {
			started = append(started, n)
			_ = n.cmd.Process.Signal(syscall.SIGTERM) // the process may have exited already
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var errs []error
	for _, n := range started {
		select {
		case <-n.done:
		case <-ctx.Done():
		}
		if n.running() {
			errs = append(errs, fmt.Errorf("node %s did not stop within %v and was killed", n.Name, timeout))
			_ = n.cmd.Process.Kill()
			<-n.done
		}
	}
	return errors.Join(errs...)
}

// waitFor calls check until it returns true. It returns an error if the process exits first.
func (n *process) waitFor(ctx context.Context, what string, check func() (bool, error)) error {
	for {
		ok, err := check()
		if ok {
			return nil
		}
		select {
		case <-n.done:
			return n.failure()
		case <-ctx.Done():
			return fmt.Errorf("node %s: waiting until %s: %w", n.Name, what, errors.Join(context.Cause(ctx), err))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// withoutHizo returns the environment without the HIZO_ variables and SOFTHSM2_CONF, which could point to
// another cluster or HSM token.
func withoutHizo() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "HIZO_") || strings.HasPrefix(v, "SOFTHSM2_CONF=")
	})
}

// tail returns the last lines of a file.
func tail(path string, lines int) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(data[max(0, len(data)-8<<10):]), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
