package agent

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// A job that can write the PID file must not be able to make the agent signal another user's
// process.
func TestPIDFileNamesOnlyAProcessOfItsWriter(t *testing.T) {
	const job = 65534
	write := func(path string, pid int, mode os.FileMode) error {
		return errors.Join(os.WriteFile(path, fmt.Append(nil, pid), 0o600), os.Chmod(path, mode))
	}
	own := func(path string) error { return write(path, os.Getpid(), 0o644) }
	type testCase struct {
		create func(path string) error
		ok     bool
	}
	cases := map[string]testCase{
		"the agent's file": {own, true},
		"symbolic link":    {func(p string) error { return errors.Join(own(p+"2"), os.Symlink(p+"2", p)) }, false},
		"hard link":        {func(p string) error { return errors.Join(own(p+"2"), os.Link(p+"2", p)) }, false},
		"FIFO":             {func(p string) error { return syscall.Mkfifo(p, 0o600) }, false},
		"writable by all":  {func(p string) error { return write(p, os.Getpid(), 0o666) }, false},
	}
	if os.Geteuid() == 0 {
		process := exec.CommandContext(t.Context(), "cat")
		process.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: job, Gid: job}}
		stdin, err := process.StdinPipe()
		if err := errors.Join(err, process.Start()); err != nil {
			t.Fatal(err)
		}
		defer func() { _, _ = stdin.Close(), process.Wait() }()
		owned := func(pid, uid int) func(string) error {
			return func(p string) error { return errors.Join(write(p, pid, 0o664), os.Chown(p, uid, job)) }
		}
		cases["the job names itself"] = testCase{owned(process.Process.Pid, job), true}
		cases["the job names root"] = testCase{owned(os.Getpid(), job), false}
		cases["the job's group can write"] = testCase{owned(os.Getpid(), 0), false}
	}
	for name, c := range cases {
		path := filepath.Join(t.TempDir(), "pid")
		if err := c.create(path); err != nil {
			t.Fatal(err)
		}
		if _, err := readPID(path); (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}
