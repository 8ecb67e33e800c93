package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/durable"
)

// Suffix is the file name extension of backups.
const Suffix = ".hizobackup"

// Destination is a place that stores backups, such as a directory or an S3 bucket. Backup names
// contain no path separators.
type Destination interface {
	// Create starts a new file. The file becomes visible under its name, complete and durable, when
	// Commit returns nil.
	Create(ctx context.Context, name string) (File, error)
	Open(ctx context.Context, name string) (io.ReadCloser, error)
	List(ctx context.Context) ([]Entry, error)
	Remove(ctx context.Context, name string) error
	String() string // describes the destination in messages
}

// File is a backup that is being written. Abort deletes it. After Commit, Abort does nothing.
type File interface {
	io.Writer
	Commit() error
	Abort()
}

// Entry is a backup in a Destination.
type Entry struct {
	Name string
	Size int64
}

// Dir stores backups in a directory, which should not be on the node's data disk. The files have
// mode 0600.
type Dir struct{ path string }

var _ Destination = Dir{}

// OpenDir returns the Dir for an existing directory. It does not create a missing directory,
// because that could hide a backup disk that is not mounted.
func OpenDir(path string) (Dir, error) {
	if !filepath.IsAbs(path) {
		return Dir{}, fmt.Errorf("backup directory %q: write an absolute path", path)
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Dir{}, fmt.Errorf("backup directory %s does not exist: create it, or mount its disk", path)
	case err != nil:
		return Dir{}, fmt.Errorf("backup directory: %w", err)
	case !info.IsDir():
		return Dir{}, fmt.Errorf("backup directory %s is not a directory", path)
	}
	return Dir{path}, nil
}

func (d Dir) String() string { return "directory " + d.path }

const tempSuffix = ".tmp"

// staleAge is the age at which a temporary backup file is deleted. A file that old was left behind
// by a node that crashed.
const staleAge = 24 * time.Hour

// Syncing or deleting a large file all at once can stall Raft log writes on the same disk. A backup
// file is therefore synced every syncStep bytes, and deleted freeStep bytes at a time.
const (
	syncStep = 512 << 10
	freeStep = 4 << 20
)

// Create implements Destination.
func (d Dir) Create(ctx context.Context, name string) (File, error) {
	d.removeStale(ctx)
	f, err := os.OpenFile(filepath.Join(d.path, name+tempSuffix), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	return &dirFile{
		Writer: durable.NewWriter(&uncached{file: f}, syncStep), file: f, to: filepath.Join(d.path, name),
	}, nil
}

func (d Dir) removeStale(ctx context.Context) {
	list, err := os.ReadDir(d.path)
	if err != nil {
		return // the caller, Create, will also fail on this directory and report the error
	}
	for _, e := range list {
		if info, err := e.Info(); err == nil && strings.HasSuffix(e.Name(), Suffix+tempSuffix) &&
			time.Since(info.ModTime()) > staleAge {
			_ = d.Remove(ctx, e.Name())
		}
	}
}

// Open implements Destination.
func (d Dir) Open(_ context.Context, name string) (io.ReadCloser, error) {
	f, err := os.Open(filepath.Join(d.path, name))
	if err != nil {
		return nil, err
	}
	return &uncached{file: f}, nil
}

// List implements Destination.
func (d Dir) List(context.Context) ([]Entry, error) {
	list, err := os.ReadDir(d.path)
	if err != nil {
		return nil, fmt.Errorf("backup directory: %w", err)
	}
	var out []Entry
	for _, e := range list {
		if !strings.HasSuffix(e.Name(), Suffix) || !e.Type().IsRegular() {
			continue
		}
		if info, err := e.Info(); err == nil {
			out = append(out, Entry{e.Name(), info.Size()})
		}
	}
	return out, nil
}

// Remove implements Destination.
func (d Dir) Remove(ctx context.Context, name string) error {
	return remove(ctx, filepath.Join(d.path, name))
}

// remove unlinks a file and then truncates it a little at a time, because freeing gigabytes at once
// stalls the file system. If truncation fails or ctx is done, closing the file frees the remaining
// blocks.
func remove(ctx context.Context, path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return os.Remove(path)
	}
	defer f.Close()
	if err := os.Remove(path); err != nil {
		return err
	}
	if info, err := f.Stat(); err == nil && isOrphan(f) {
		pace := Pace(ctx)
		for size := info.Size() - freeStep; size > 0 && err == nil; size -= freeStep {
			err = errors.Join(f.Truncate(size), f.Sync(), pace())
		}
	}
	return nil
}

// uncached is a file that is kept out of the page cache. This way, writing a backup does not evict
// the node's database from the cache, and verification reads from the disk.
type uncached struct {
	file *os.File
	read int64
}

func (u *uncached) Write(p []byte) (int, error) { return u.file.Write(p) }

func (u *uncached) Sync() error {
	defer uncache(u.file, 0)
	return u.file.Sync()
}

func (u *uncached) Read(p []byte) (int, error) {
	n, err := u.file.Read(p)
	if u.read += int64(n); u.read%syncStep < int64(n) {
		uncache(u.file, u.read)
	}
	return n, err
}

func (u *uncached) Close() error { return u.file.Close() }

type dirFile struct {
	*durable.Writer
	file   *os.File
	to     string
	closed bool
}

// Commit implements File.
func (f *dirFile) Commit() error {
	err := f.file.Sync()
	f.closed = true
	if err := errors.Join(err, f.file.Close()); err != nil {
		return err
	}
	if _, err := os.Lstat(f.to); !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("backup: %s exists already", f.to)
	}
	if err := os.Rename(f.file.Name(), f.to); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(f.to))
}

// Abort implements File.
func (f *dirFile) Abort() {
	if !f.closed {
		f.closed = true
		_ = f.file.Close()
	}
	_ = remove(context.Background(), f.file.Name())
}
