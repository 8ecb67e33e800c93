package logstore

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/crypto/durable"
)

// syncedFile is a file whose writes are durable when they return. Offsets and lengths must be
// multiples of the block size.
type syncedFile interface {
	io.WriterAt
	io.Closer
}

// JournalPath returns the path of the journal that belongs to the database at path: raft.journal
// for raft.db.
func JournalPath(path string) string { return strings.TrimSuffix(path, ".db") + ".journal" }

// readJournal verifies and reads the journal of the database at path. The `stored` argument is an
// encoded anchor, which holds the position at which to start reading. The returned anchor holds the
// position after the last entry that was read.
func readJournal(path string, stored []byte) ([]*raft.Log, anchor, error) {
	a, err := decodeAnchor(stored)
	if err != nil {
		return nil, a, &CorruptError{Path: path, Err: fmt.Errorf("value of %s: %w", keyAnchor, err)}
	}
	path = JournalPath(path)
	file, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, a, &CorruptError{Path: path, Err: errors.New("the file is missing")}
	}
	if err != nil {
		return nil, a, fmt.Errorf("read raft log: %w", err)
	}
	var entries []*raft.Log
	if entries, a.next, err = replay(file, a); err != nil {
		return nil, a, &CorruptError{Path: path, Err: err}
	}
	return entries, a, nil
}

// unusedJournal checks for a leftover journal file that the database at path does not refer to. It
// returns nil if the file does not exist. If the file has no records, it returns an anchor, the
// value that identifies the file. If the file has records, it returns an error, because the
// database must have been lost or replaced.
func unusedJournal(path string) (*anchor, error) {
	file, err := os.ReadFile(JournalPath(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read raft log: %w", err)
	}
	if len(file) > block {
		a := anchor{id: journalID(file[len(journalMagic):]), size: len(file)}
		if bytes.HasPrefix(file, label(a.id)) && len(findRecords(file, a)) == 0 {
			return &a, nil
		}
	}
	return nil, &CorruptError{Path: path, Err: fmt.Errorf("it is missing, or does not belong to %s", JournalPath(path))}
}

// createJournal creates an empty journal for the database at path. If an earlier, failed start left
// an empty journal file, createJournal reuses that file, because the database may already refer to
// it.
func createJournal(path string, size int) (*anchor, error) {
	a, err := unusedJournal(path)
	if err != nil {
		return nil, err
	}
	if a == nil {
		a = &anchor{size: size}
		rand.Read(a.id[:])
		tmp := JournalPath(path) + ".new"
		f, err := os.OpenFile(tmp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return nil, err
		}
		_, err = f.Write(label(a.id))
		if err := errors.Join(err, allocate(f, int64(size)), f.Sync(), f.Close()); err != nil {
			return nil, errors.Join(err, os.Remove(tmp))
		}
		if err := os.Rename(tmp, JournalPath(path)); err != nil {
			return nil, err
		}
	}
	return a, durable.SyncDir(filepath.Dir(path))
}
