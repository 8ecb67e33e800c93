// Package ramdir keeps files with secrets in memory, for programs that read secrets from files. The
// files are in a private directory on a tmpfs. On macOS and Windows that directory is on the disk.
//
// Failure model: Close removes the directory. If this process is killed first, a guard process
// removes it. The guard is a second instance of this program that waits for this process to exit.
// If both processes are killed, the files remain until the next run calls Sweep. The kernel may
// swap a tmpfs to disk.
package ramdir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// GuardCommand is the hidden subcommand that runs the guard process, which removes a directory if
// its creator is killed. The subcommand's argument is that directory.
const GuardCommand = "__guard"

// prefix starts the name of every directory that this package creates. The guard process removes
// only directories with this prefix.
const prefix = "hizo-run-"

// onDisk is true on macOS and Windows, which have no tmpfs. On these systems, New accepts any
// parent directory, and the caller must warn the user that the files are on disk.
const onDisk = runtime.GOOS != "linux"

// ErrNoMemory means that there is no writable tmpfs.
var ErrNoMemory = errors.New("no file system in memory (tmpfs) is writable: mount one and name it with --secret-dir")

// Dir is a private directory in memory.
type Dir struct {
	path      string
	guardPipe *os.File // closing this pipe makes the guard process remove the directory
	guard     *exec.Cmd
	lock      *os.File // file lock that keeps Sweep from removing the directory while it is in use
}

// candidates returns the directories where a user normally has a tmpfs.
func candidates() []string {
	if onDisk {
		return []string{os.TempDir()}
	}
	return []string{os.Getenv("XDG_RUNTIME_DIR"), fmt.Sprintf("/run/user/%d", os.Getuid()), "/dev/shm"}
}

// New creates a private directory. The `under` argument is the parent directory, which must be on a
// tmpfs. If it is "", New looks for a writable tmpfs.
func New(under string) (*Dir, error) {
	where := []string{under}
	if under == "" {
		where = candidates()
	}
	for _, w := range where {
		if w == "" || !onDisk && !inMemory(w) {
			continue
		}
		path := filepath.Join(w, prefix+rand.Text())
		err := atomicfile.Mkdir(path)
		if err != nil && onDisk {
			return nil, fmt.Errorf("%w: name a writable directory with --secret-dir", err)
		}
		if err != nil {
			continue
		}
		d := &Dir{}
		if d.path, d.lock, err = hold(path); err != nil {
			return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), os.Remove(path))
		}
		if err := d.startGuard(); err != nil {
			d.lock.Close()
			return nil, errors.Join(fmt.Errorf("start the guard of %s: %w", d.path, err), removeAll(d.path))
		}
		return d, nil
	}
	if under != "" {
		return nil, fmt.Errorf("%s is not a writable directory in memory (tmpfs), and secrets are not written to disk: name another one", under)
	}
	return nil, ErrNoMemory
}

// startGuard starts the guard process, which removes the directory if this process is killed. The
// guard runs in its own session, so that terminal signals do not kill it too.
func (d *Dir) startGuard() error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	d.guard = &exec.Cmd{
		Path: executable(), Args: []string{os.Args[0], GuardCommand, d.path}, Env: []string{}, Dir: "/",
		Stdin: r, SysProcAttr: detached(),
	}
	if err := d.guard.Start(); err != nil {
		w.Close()
		return err
	}
	d.guardPipe = w
	return nil
}

// Path returns the path of the named file in the directory.
func (d *Dir) Path(name string) string { return filepath.Join(d.path, name) }

// Write replaces a file atomically.
func (d *Dir) Write(name string, content []byte, mode os.FileMode) error {
	if name == "" || strings.ContainsRune(name, '/') || strings.HasPrefix(name, ".") {
		return fmt.Errorf("%q is not a valid name of a file", name)
	}
	tmp := d.Path(".new-" + name)
	f, err := atomicfile.Create(tmp, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err := errors.Join(err, f.Chmod(mode), f.Close()); err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	return os.Rename(tmp, d.Path(name))
}

// Remove removes a file, if it exists.
func (d *Dir) Remove(name string) error { return os.RemoveAll(d.Path(name)) }

// Close removes the directory.
func (d *Dir) Close() error {
	err := removeAll(d.path)
	d.lock.Close()
	d.guardPipe.Close()
	_ = d.guard.Wait() // the guard exits because its pipe is closed
	return err
}

// Guard runs in the guard process. It waits for EOF on standard input, which occurs when its parent
// exits or calls Close, and then removes the directory.
func Guard(path string, stdin io.Reader) error {
	if !strings.HasPrefix(filepath.Base(path), prefix) || !filepath.IsAbs(path) {
		return fmt.Errorf("%s is not a directory of hizo run", path)
	}
	_, _ = io.Copy(io.Discard, stdin)
	return removeAll(path)
}
