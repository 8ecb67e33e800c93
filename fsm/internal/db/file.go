package db

import (
	"errors"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ReadFile returns the contents of a file, or the file system's error.
func ReadFile(fsys vfs.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(f)
	return data, errors.Join(err, f.Close())
}

// WriteFile atomically and durably replaces dir/name. It returns the file system's error.
func WriteFile(fsys vfs.FS, dir, name string, data []byte) error {
	path := fsys.PathJoin(dir, name)
	f, err := fsys.Create(path+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := fsys.Rename(path+".tmp", path); err != nil {
		return err
	}
	return SyncDir(fsys, dir)
}

// MakeDir durably creates dir and any missing parents, with mode 0700. It returns the file system's
// error.
func MakeDir(fsys vfs.FS, dir string) error {
	if _, err := fsys.Stat(dir); err == nil {
		return nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := fsys.PathDir(dir)
	if parent != dir {
		if err := MakeDir(fsys, parent); err != nil {
			return err
		}
	}
	if err := fsys.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return SyncDir(fsys, parent)
}

// SyncDir makes the entries of a directory durable. It returns the file system's error.
func SyncDir(fsys vfs.FS, dir string) error {
	d, err := fsys.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// limitedFS is a file system that makes a compaction fail before it fills the disk. A failed
// compaction is harmless. A full disk is not, because a memtable flush that finds no space halts
// the node.
type limitedFS struct {
	vfs.FS
	room func(size int64) error
}

func (l limitedFS) Unwrap() vfs.FS { return l.FS }

func (l limitedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := l.FS.Create(name, category)
	if err != nil || category != "pebble-compaction" {
		return f, err
	}
	return &limitedFile{File: f, room: l.room}, nil
}

type limitedFile struct {
	vfs.File
	room    func(size int64) error
	allowed int // bytes that may be written before room is called again
}

func (f *limitedFile) Write(p []byte) (int, error) {
	const step = 256 << 10
	if len(p) > f.allowed {
		if err := f.room(int64(max(len(p), step))); err != nil {
			return 0, err
		}
		f.allowed = max(len(p), step)
	}
	f.allowed -= len(p)
	return f.File.Write(p)
}
