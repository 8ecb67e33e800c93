package db

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	currentFile    = "CURRENT"
	databasePrefix = "db-"
	firstDatabase  = "db-000001"
)

// ExportDir is the name of the temporary directory that is created in Dir.Path while the state is
// being exported.
const ExportDir = "export.tmp"

// Dir is the directory that holds the state machine's databases. All fields are required. The
// directory contains:
//
//	CURRENT       the name of the database in use
//	db-000001/    a Pebble database
type Dir struct {
	FS   vfs.FS
	Path string
	Log  *slog.Logger
	Halt func(error) // called when a flush fails or data is corrupt
	// Separate lists, in sorted order, the key prefixes that get their own sstables. Keys with such
	// a prefix never share an sstable with other keys.
	Separate []string
	// Room, if set, is asked whether a compaction may write `size` more bytes. It returns an error
	// to deny the write.
	Room func(size int64) error
}

// Join returns the path of the named file or subdirectory in d.
func (d *Dir) Join(name string) string { return d.FS.PathJoin(d.Path, name) }

// Open opens or creates the database with the given name. It returns Pebble's error.
func (d *Dir) Open(name string) (*DB, error) {
	handle, err := openPebble(d, name, false)
	if err != nil {
		return nil, err
	}
	db := &DB{handle: handle, name: name, log: d.Log}
	db.inUse, db.endUse = context.WithCancel(context.Background())
	db.drop = func() {
		if err := handle.Close(); err != nil {
			d.Log.Error("state store: can't close the database that a restore replaced", "error", err)
		}
		if err := d.FS.RemoveAll(d.Join(name)); err != nil {
			d.Log.Error("state store: can't remove the database that a restore replaced", "error", err)
		}
	}
	return db, nil
}

// OpenStaged opens a database that is being restored. It disables compactions, because Pebble
// panics if opening fails while a compaction is running. It returns any error from Pebble.
func OpenStaged(d *Dir, name string) (*pebble.DB, error) { return openPebble(d, name, true) }

// OpenReadOnly opens a Pebble checkpoint in d for reading. It returns Pebble's error.
func OpenReadOnly(d *Dir, name string) (*pebble.DB, error) {
	return pebble.Open(d.Join(name), &pebble.Options{
		FS: d.FS, ReadOnly: true, LoggerAndTracer: pebbleLogger{log: d.Log, halt: d.Halt},
	})
}

// Current returns the name of the database in use, which it reads from the CURRENT file. It creates
// the directory if necessary.
//
// A missing CURRENT file is accepted if there is no database yet, or if `isEmpty` reports that the
// initial database is empty. In any other case, a missing or damaged file is an error. Current also
// returns errors from isEmpty, Pebble and the file system.
func (d *Dir) Current(isEmpty func(*DB) (bool, error)) (string, error) {
	if err := MakeDir(d.FS, d.Path); err != nil {
		return "", fmt.Errorf("create state directory: %w", err)
	}
	data, err := ReadFile(d.FS, d.Join(currentFile))
	if errors.Is(err, fs.ErrNotExist) {
		return d.firstDatabase(isEmpty)
	}
	if err != nil {
		return "", fmt.Errorf("read which database is in use: %w", err)
	}
	name := strings.TrimSuffix(string(data), "\n")
	if !strings.HasPrefix(name, databasePrefix) || d.FS.PathBase(name) != name {
		return "", fmt.Errorf("%s in %s is damaged; restore the data directory of this node from its peers",
			currentFile, d.Path)
	}
	return name, nil
}

// firstDatabase handles a missing CURRENT file, which is expected in a new directory or after a
// crash during the first start. If the directory already holds data, firstDatabase returns an
// error, because it cannot tell which database is valid.
func (d *Dir) firstDatabase(isEmpty func(*DB) (bool, error)) (string, error) {
	names, err := d.FS.List(d.Path)
	if err != nil {
		return "", fmt.Errorf("list state directory: %w", err)
	}
	for _, name := range names {
		if !strings.HasPrefix(name, databasePrefix) {
			continue
		}
		if name == firstDatabase {
			db, err := d.Open(name)
			if err != nil {
				return "", err
			}
			empty, err := isEmpty(db)
			if err := errors.Join(err, Pebble(db).Close()); err != nil {
				return "", err
			}
			if empty {
				continue
			}
		}
		return "", fmt.Errorf("%s in %s is missing though %s is there; restore the data directory of this node from its peers",
			currentFile, d.Path, name)
	}
	return firstDatabase, nil
}

// SetCurrent atomically and durably records which database is in use. If it returns a file system
// error, the CURRENT file may hold either the old or the new name.
func (d *Dir) SetCurrent(name string) error {
	if err := WriteFile(d.FS, d.Path, currentFile, []byte(name+"\n")); err != nil {
		return fmt.Errorf("record which database is in use: %w", err)
	}
	return nil
}

// NextName returns an unused database name that sorts after the given name. It returns an error if
// the given name is malformed or the directory is unreadable.
func (d *Dir) NextName(current string) (string, error) {
	var n int
	if _, err := fmt.Sscanf(current, databasePrefix+"%d", &n); err != nil {
		return "", fmt.Errorf("database directory %q: %w", current, err)
	}
	for {
		n++
		name := fmt.Sprintf("%s%06d", databasePrefix, n)
		if _, err := d.FS.Stat(d.Join(name)); errors.Is(err, fs.ErrNotExist) {
			return name, nil
		} else if err != nil {
			return "", err
		}
	}
}

// RemoveStale removes the leftovers of interrupted restores and exports, including every database
// except the named one. Errors are logged.
func (d *Dir) RemoveStale(current string) {
	names, err := d.FS.List(d.Path)
	if err != nil {
		d.Log.Error("state store: can't list the state directory", "error", err)
		return
	}
	for _, name := range names {
		if name == ExportDir || strings.HasPrefix(name, databasePrefix) && name != current {
			if err := d.FS.RemoveAll(d.Join(name)); err != nil {
				d.Log.Error("state store: can't remove an unused database", "name", name, "error", err)
			}
		}
	}
}
