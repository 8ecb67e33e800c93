package testbed

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// isolatedEnv is set in the environment of a process that already has its own namespaces.
const isolatedEnv = "HIZO_CHAOS_ISOLATED"

// MissingError reports a program or privilege that the testbed needs and this machine lacks.
type MissingError struct{ What string }

func (e *MissingError) Error() string { return "a chaos testbed needs " + e.What }

// Isolate re-executes this program in new network and mount namespaces, plus a user namespace if
// not run as root. The parent process exits with the child's exit code, so Isolate returns nil only
// in the child. It returns a *MissingError if a required tool or privilege is missing.
func Isolate() error {
	for _, tool := range []string{"ip", "nft"} {
		if _, err := exec.LookPath(tool); err != nil {
			return &MissingError{tool + " (Debian's packages iproute2 and nftables)"}
		}
	}
	if os.Getenv(isolatedEnv) == "" {
		return reexec()
	}
	for _, m := range []struct{ dir, kind string }{{"/run", "tmpfs"}, {"/sys", "sysfs"}} {
		if err := unix.Mount(m.kind, m.dir, m.kind, 0, ""); err != nil && m.kind == "tmpfs" {
			return fmt.Errorf("mount %s: %w", m.dir, err)
		}
	}
	return run("ip", "link", "set", "lo", "up")
}

func reexec() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command(self, os.Args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), isolatedEnv+"=1")
	attr := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS, Pdeathsig: syscall.SIGTERM}
	if uid := os.Getuid(); uid != 0 {
		attr.Cloneflags |= unix.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: uid, Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	} else {
		// Create the mount namespace with Unshareflags, because Go then also makes all mounts
		// private. With Cloneflags, new mounts would propagate to the host.
		attr.Unshareflags = unix.CLONE_NEWNS
		attr.Cloneflags &^= unix.CLONE_NEWNS
	}
	cmd.SysProcAttr = attr
	// Keep this OS thread alive, because Pdeathsig kills the child when the thread that started it
	// exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return &MissingError{
			fmt.Sprintf("permission to create network namespaces (root, or unprivileged user namespaces): %v", err),
		}
	}
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	defer signal.Stop(signals)
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s)
		}
	}()
	err = cmd.Wait()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		return err
	}
	os.Exit(cmd.ProcessState.ExitCode())
	return nil
}

// run runs a program. Its output is shown only if it fails.
func run(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
