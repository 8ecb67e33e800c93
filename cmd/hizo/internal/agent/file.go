package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// file is a file that the agent keeps up to date. One goroutine owns it.
type file struct {
	FileConfig
	environ []string    // environment of the reload command
	written *values.Set // digests of the values in the file; empty after its removal, nil at startup
	failure error       // why the last update failed, or nil

	reloadDue    bool // whether the file has changed since its last reload began
	reloadFailed bool // whether the last reload failed; the next update makes it due again
	removed      bool
	unresolved   bool // whether the content contains a secret reference that was not replaced by its value
}

// update renders and writes the file. It sets f.reloadDue if the program that reads the file must
// be told to reload it. If the template needs a value that is missing from set, update removes the
// file and requests no reload.
func (f *file) update(set *values.Set) (changed bool, err error) {
	content, err := f.template.Render(set)
	if err != nil && f.lacksValue(set) {
		if err := os.Remove(f.Path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return false, err
		}
		f.written, f.removed, f.reloadDue, f.reloadFailed = &values.Set{}, true, false, false
		if set.Denied != nil {
			return false, nil
		}
	}
	if err != nil {
		return false, err
	}
	defer clear(content)
	f.unresolved = values.Resolved(f.Path, content) != nil
	changed, err = f.replace(content)
	if err != nil {
		return false, err
	}
	f.reloadDue = f.Reload != nil && (f.reloadDue || changed || f.reloadFailed)
	f.written, f.removed, f.reloadFailed = f.usedValues(set), false, false
	return changed, nil
}

// usedValues returns the digests of the values that the template uses.
func (f *file) usedValues(set *values.Set) *values.Set { return set.Only(f.template.Uses).Digests() }

// lacksValue reports whether the template names a value that is not in the set.
func (f *file) lacksValue(set *values.Set) bool {
	return slices.ContainsFunc(slices.Concat(f.template.References, f.template.Variables), func(name string) bool {
		_, ok := set.Get(name)
		return !ok
	})
}

// replaceFile writes a file atomically. Tests change it to simulate a full disk.
var replaceFile = atomicfile.Replace

// isDiskFull reports whether a write has failed for lack of space or quota.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// replace writes the file atomically. It does nothing if the file already has the right content,
// mode and owner.
func (f *file) replace(content []byte) (changed bool, err error) {
	if f.isUpToDate(content) {
		return false, nil
	}
	err = replaceFile(f.Path, func(tmp *os.File) error {
		if f.uid >= 0 || f.gid >= 0 {
			if err := tmp.Chown(f.uid, f.gid); err != nil {
				return err
			}
		}
		_, err := tmp.Write(content)
		return errors.Join(err, tmp.Chmod(f.mode))
	})
	if errors.Is(err, syscall.EBUSY) {
		err = errors.New("a single mounted file can't be replaced: mount its directory instead, also in the containers that read it")
	}
	return err == nil, err
}

// isUpToDate reports whether the file has this content, mode and owner already.
func (f *file) isUpToDate(content []byte) bool {
	st, err := os.Lstat(f.Path)
	if err != nil || st.Mode() != f.mode || st.Size() != int64(len(content)) { // Mode includes the file type, so only a regular file matches
		return false
	}
	if sys, ok := st.Sys().(*syscall.Stat_t); ok &&
		(f.uid >= 0 && int(sys.Uid) != f.uid || f.gid >= 0 && int(sys.Gid) != f.gid) {
		return false
	}
	old, err := os.ReadFile(f.Path)
	defer clear(old)
	return err == nil && bytes.Equal(old, content)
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

// lookupUser returns the ID of a user given by name or number, or -1 if text is empty.
func lookupUser(text string) (int, error) {
	if text == "" {
		return -1, nil
	}
	if n, err := strconv.ParseUint(text, 10, 31); err == nil {
		return int(n), nil
	}
	u, err := user.Lookup(text)
	if err != nil {
		return -1, err
	}
	return strconv.Atoi(u.Uid)
}

// lookupGroup is lookupUser for groups.
func lookupGroup(text string) (int, error) {
	if text == "" {
		return -1, nil
	}
	if n, err := strconv.ParseUint(text, 10, 31); err == nil {
		return int(n), nil
	}
	g, err := user.LookupGroup(text)
	if err != nil {
		return -1, err
	}
	return strconv.Atoi(g.Gid)
}
