package agent

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// reloads tracks the reloads that run in the background, one at a time. A reload tells the program
// that reads a file that the file has changed.
type reloads struct {
	running *file       // nil if no reload is running
	values  *values.Set // digests of the values that the file had when the reload began
	result  chan error  // receives the outcome of the running reload
}

// wait waits until no reload is running.
func (r *reloads) wait() {
	if r.running != nil {
		<-r.result
	}
}

// startReload starts the reload for the first file that needs one. It does nothing if a reload is
// already running.
func (a *Agent) startReload(ctx context.Context) {
	i := slices.IndexFunc(a.files, func(f *file) bool { return f.reloadDue })
	if i < 0 || a.reloads.running != nil {
		return
	}
	f, result := a.files[i], make(chan error, 1)
	f.reloadDue, a.reloads = false, reloads{f, f.written, result}
	go func() { result <- f.Reload.run(ctx, f.environ) }()
}

// finishReload records the outcome of the running reload, and returns an error if it must be
// retried.
func (a *Agent) finishReload(err error) error {
	f, inUse := a.reloads.running, a.reloads.values
	a.reloads = reloads{}
	if f.removed {
		return nil
	}
	if f.reloadFailed = err != nil; err != nil {
		f.reloadDue = f.written != inUse // an update during the reload counts as the next one
		return fmt.Errorf("%s: reload: %w", f.Path, err)
	}
	if !f.reloadDue {
		inUse = f.written // the content is the same, but the versions may be newer
	}
	a.recordUse("file "+f.Path, inUse.Versions())
	return nil
}

// reloadTimeout is the default timeout of a reload command.
const reloadTimeout = 30 * time.Second

// run triggers the reload, by sending the configured signal or running the configured command.
func (r *ReloadConfig) run(ctx context.Context, environ []string) error {
	if r.PIDFile != "" {
		pid, err := readPID(r.PIDFile)
		if err != nil {
			return err
		}
		return unix.Kill(pid, r.signal)
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout.or(reloadTimeout))
	defer cancel()
	cmd := exec.CommandContext(ctx, r.Command[0], r.Command[1:]...)
	cmd.Stdout, cmd.Stderr = daemon.CommandOutput(), daemon.CommandOutput()
	cmd.Env = environ
	cmd.WaitDelay = time.Second
	return child.Run(cmd)
}

// maxPID is the maximum size of a PID file, in bytes.
const maxPID = 32

// readPID returns the process ID in a PID file. The agent may be root, so it must not signal a
// process on behalf of a less privileged user. readPID therefore succeeds only if the user who
// wrote the file is allowed to signal that process. It does not follow links, which could lead to
// another user's PID file.
func readPID(path string) (int, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var file unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &file); err != nil {
		return 0, err
	}
	if file.Mode&unix.S_IFMT != unix.S_IFREG || file.Nlink != 1 || file.Mode&0o002 != 0 {
		return 0, fmt.Errorf("%s must be a regular file with one name, to which other users cannot write", path)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxPID))
	if err != nil {
		return 0, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || pid <= 1 {
		return 0, fmt.Errorf("%s does not contain a process ID", path)
	}
	belongsTo := func(uid, gid uint32) bool { return file.Uid == uid && (file.Mode&0o020 == 0 || file.Gid == gid) }
	if belongsTo(0, 0) || belongsTo(uint32(os.Geteuid()), uint32(os.Getegid())) {
		return pid, nil
	}
	// On Linux, /proc/PID is owned by the process's effective user and group. On other systems that
	// directory does not exist, so this check fails.
	var process unix.Stat_t
	if unix.Stat(fmt.Sprint("/proc/", pid), &process) != nil || !belongsTo(process.Uid, process.Gid) {
		return 0, fmt.Errorf("%s names process %d, which does not run as the user who can write that file: "+
			"correct the file's owner and mode, or use reload.command", path, pid)
	}
	return pid, nil
}
