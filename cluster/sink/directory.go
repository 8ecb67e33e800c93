package sink

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/fsm"
)

// directory is the directory that a file sink writes to. The node's configuration sets the base
// directory, and the sink's settings choose only a path inside it. Symbolic links cannot escape
// from the base directory.
type directory struct {
	allowed string // base directory that the node's configuration allows
	below   string // the sink's path, relative to the base directory
}

// allowedDirectory finds the innermost configured directory that contains path.
func allowedDirectory(allowed []string, path string) (d directory, err error) {
	for _, dir := range allowed {
		if below, err := filepath.Rel(dir, path); err == nil && filepath.IsAbs(dir) && filepath.IsLocal(below) &&
			len(dir) > len(d.allowed) {
			d = directory{dir, below}
		}
	}
	if d.allowed == "" {
		return d, fmt.Errorf(
			"directory %q: write an absolute path within audit.sink_directories of the nodes' configuration", path)
	}
	return d, nil
}

// root opens the directory. A missing directory is an error and is not created, because it may mean
// that a disk is not mounted.
func (d directory) root() (*os.Root, error) {
	allowed, err := os.OpenRoot(d.allowed)
	if err != nil {
		return nil, err
	}
	defer allowed.Close()
	root, err := allowed.OpenRoot(d.below)
	if err != nil {
		return nil, fmt.Errorf("in %s: %w", d.allowed, err)
	}
	return root, nil
}

// openRegular opens a regular file. It rejects pipes and devices without blocking on them.
func openRegular(root *os.Root, name string, flag int) (*os.File, int64, error) {
	f, err := root.OpenFile(name, flag|syscall.O_NONBLOCK, 0o600)
	if err != nil {
		return nil, 0, err
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s is not a regular file", f.Name())
	}
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return f, info.Size(), nil
}

func syncDirectory(root *os.Root, name string) error {
	dir, err := root.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func nodeMark(dir, node string) string { return filepath.Join(dir, ".hizo-node-"+node) }

// MarkDirectory creates an empty marker file with the node's name in one of the node's sink
// directories. A leader that sees the markers of all other members knows that the directory is
// shared.
func MarkDirectory(dir, node string) error {
	f, err := os.OpenFile(nodeMark(dir, node), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return f.Close()
}

// directoryStore stores archive objects in a directory that all nodes share.
type directoryStore struct {
	directory
	lockFor time.Duration
	term    *cluster.Term
}

// syncStep is the number of bytes written between two fsyncs of an archive object. One large fsync
// would stall writes to the Raft log if both are on the same disk.
const syncStep = 4 << 20

// put stores an object as a file. It writes under a temporary name first, so that a crash leaves no
// partial object.
func (m directoryStore) put(_ context.Context, name string, write func(io.Writer) error) (string, error) {
	root, err := m.root()
	if err != nil {
		return "", err
	}
	defer root.Close()
	dir, unfinished := filepath.Dir(name), name+".tmp"
	if err := root.MkdirAll(dir, 0o750); err != nil {
		return "", err
	}
	f, _, err := openRegular(root, unfinished, os.O_CREATE|os.O_EXCL|os.O_WRONLY)
	if err != nil {
		return "", err
	}
	if err := errors.Join(write(durable.NewWriter(f, syncStep)), f.Sync(), f.Close()); err != nil {
		return "", errors.Join(err, root.Remove(unfinished))
	}
	if err := root.Rename(unfinished, name); err != nil {
		return "", err
	}
	// Set the access time to the lock's expiry, and make the file read-only. By convention, this
	// tells a write-once (WORM) file server to lock the file until that time.
	return "", errors.Join(root.Chtimes(name, time.Now().Add(m.lockFor), time.Time{}), root.Chmod(name, 0o440),
		syncDirectory(root, dir), syncDirectory(root, "."))
}

func (m directoryStore) open(_ context.Context, o fsm.ArchiveObject) (io.ReadCloser, error) {
	root, err := m.root()
	if err != nil {
		return nil, err
	}
	defer root.Close()
	f, _, err := openRegular(root, o.Name, os.O_RDONLY)
	return f, err
}

func (m directoryStore) selfTest(ctx context.Context) error {
	root, err := m.root()
	if err != nil {
		return err
	}
	defer root.Close()
	name := ".hizo-trial-" + rand.Text()
	if err := root.WriteFile(name, []byte(name), 0o600); err != nil {
		_ = root.Remove(name) // if the disk is full, the failed write leaves an empty file behind
		return err
	}
	if err := root.Remove(name); err != nil || m.term == nil {
		return err
	}
	return m.checkDurable(ctx, fsm.ArchiveObject{})
}

// checkDurable checks that all members share the directory.
func (m directoryStore) checkDurable(context.Context, fsm.ArchiveObject) error {
	for _, member := range m.term.Store().Members() {
		if _, err := os.Lstat(nodeMark(m.allowed, member.ID)); err != nil && member.Approved &&
			member.ID != m.term.ID() {
			return fmt.Errorf("node %s does not share %s: mount it there, name it in audit.sink_directories, and restart that node", member.ID, m.allowed)
		}
	}
	return nil
}

func (directoryStore) Close() error { return nil }
