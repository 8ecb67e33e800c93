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
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// file is a file that the agent keeps up to date. One goroutine owns it.
type file struct {
	FileConfig
	environ []string    // of the reload command
	inUse   *values.Set // the values that the file's reader has: written and, if configured, reloaded

	unresolved bool // the content has a reference as text
}

// update writes the file and, if its content has changed, makes its reader reload it. The next update repeats a reload
// that failed.
func (f *file) update(ctx context.Context, set *values.Set) (changed bool, err error) {
	content, err := f.template.Render(set)
	if err != nil {
		return false, err
	}
	defer clear(content)
	f.unresolved = values.Resolved(f.Path, content) != nil
	changed, err = f.replace(content)
	if err != nil {
		return false, err
	}
	// After a start of the agent, nobody knows what the reader has. It is then told of changes only.
	failedBefore := f.inUse != nil && len(f.part(set).Changed(f.inUse)) > 0
	if f.Reload != nil && (changed || failedBefore) {
		if err := f.Reload.run(ctx, f.environ); err != nil {
			return changed, fmt.Errorf("reload: %w", err)
		}
	}
	f.inUse = f.part(set)
	return changed, nil
}

// part returns the values that the template uses.
func (f *file) part(set *values.Set) *values.Set { return set.Only(f.template.Uses) }

// replace writes the file in one step, unless it has the right content, mode and owner already.
func (f *file) replace(content []byte) (changed bool, err error) {
	if f.same(content) {
		return false, nil
	}
	err = atomicfile.Replace(f.Path, func(tmp *os.File) error {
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

// same reports whether the file has this content, mode and owner already.
func (f *file) same(content []byte) bool {
	st, err := os.Lstat(f.Path)
	if err != nil || st.Mode() != f.mode || st.Size() != int64(len(content)) { // Mode has the type, too: only a regular file can be equal
		return false
	}
	if sys, ok := st.Sys().(*syscall.Stat_t); ok && (f.uid >= 0 && int(sys.Uid) != f.uid || f.gid >= 0 && int(sys.Gid) != f.gid) {
		return false
	}
	old, err := os.ReadFile(f.Path)
	defer clear(old)
	return err == nil && bytes.Equal(old, content)
}

// reloadTimeout is the default timeout of a reload command.
const reloadTimeout = 30 * time.Second

// run sends the signal or runs the command.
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
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	cmd.Env = environ
	cmd.WaitDelay = time.Second
	return child.Run(cmd)
}

// maxPID bounds a pid file, in bytes.
const maxPID = 32

func readPID(path string) (int, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxPID))
	if err != nil {
		return 0, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || pid <= 1 {
		return 0, fmt.Errorf("%s holds no process id", path)
	}
	return pid, nil
}

// lookUser returns the id of a user that is given by name or number, or -1 for an empty text.
func lookUser(text string) (int, error) {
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

// lookGroup is lookUser for groups.
func lookGroup(text string) (int, error) {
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
