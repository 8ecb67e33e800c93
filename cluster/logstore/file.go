package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/hizo/hizo/crypto/durable"
)

// openFile opens or creates the database, and returns it with an index of its entries.
func openFile(path string, lock time.Duration) (backend, sizeIndex, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := unusedJournal(path); err != nil {
			return nil, sizeIndex{}, err
		}
		if err := create(path, lock); err != nil {
			return nil, sizeIndex{}, err
		}
		info, err = os.Stat(path)
	}
	if err != nil {
		return nil, sizeIndex{}, fmt.Errorf("open raft log: %w", err)
	}
	held, err := inspect(path, info.Size(), lock)
	if err != nil {
		return nil, sizeIndex{}, err
	}
	store, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: boltOptions(lock)})
	if err != nil {
		return nil, sizeIndex{}, openError(path, err)
	}
	return store, held, nil
}

// boltOptions returns the options for bbolt. NoFreelistSync keeps bbolt from writing its whole free
// list with every commit. Timeout keeps it from waiting forever for a file that another process has
// locked.
func boltOptions(lock time.Duration) *bbolt.Options {
	return &bbolt.Options{Timeout: lock, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType}
}

// create creates an empty database under a temporary name and renames it, so a crash never leaves a
// partial database at path.
func create(path string, lock time.Duration) error {
	tmp := path + ".new"
	if err := os.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("create raft log: %w", err)
	}
	store, err := raftboltdb.New(raftboltdb.Options{Path: tmp, BoltOptions: boltOptions(lock)})
	if err != nil {
		return fmt.Errorf("create raft log %s: %w", path, err)
	}
	if err := store.Close(); err != nil {
		return fmt.Errorf("create raft log %s: %w", path, err)
	}
	if err := os.Rename(tmp, path); err != nil {
		return fmt.Errorf("create raft log: %w", err)
	}
	return durable.SyncDir(filepath.Dir(path))
}

// HasOldFormat reports whether the Raft log at path was written by a pre-release build. It does not
// modify the log. If the log is missing, damaged or in use, HasOldFormat returns false, because
// Open handles those cases.
func HasOldFormat(path string) (old bool) {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	_ = viewFile(path, info.Size(), time.Millisecond, func(tx *bbolt.Tx) error {
		if conf := tx.Bucket([]byte("conf")); conf != nil {
			// this key always exists, because Raft writes the current term at each start
			term := conf.Get(keyCurrentTerm)
			old = len(term) == 8+sumSize && term[len(term)-1] == oldSumFormat
		}
		return nil
	})
	return old
}

// viewFile calls the view function in a read-only transaction. It also guards against three kinds
// of corruption that bbolt does not handle:
//   - bbolt panics on a corrupt page, sometimes in its own goroutine, where the panic cannot be
//     recovered.
//   - bbolt causes a memory fault when it reads a page beyond the end of a truncated file.
//   - bbolt treats an empty file as a new database.
func viewFile(path string, size int64, lock time.Duration, view func(*bbolt.Tx) error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = &CorruptError{Path: path, Err: fmt.Errorf("unreadable page: %v", p)}
		}
	}()
	if size < int64(2*os.Getpagesize()) {
		return &CorruptError{Path: path, Err: fmt.Errorf("the file has only %d bytes", size)}
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: lock})
	if err != nil {
		return openError(path, err)
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	return db.View(func(tx *bbolt.Tx) error {
		if tx.Size() > size {
			return &CorruptError{Path: path, Err: fmt.Errorf("the file has %d of %d bytes", size, tx.Size())}
		}
		return view(tx)
	})
}

// inspect reads and checks the database and its journal, without modifying them.
func inspect(path string, size int64, lock time.Duration) (held sizeIndex, err error) {
	var anchored []byte
	err = viewFile(path, size, lock, func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, bucket *bbolt.Bucket) error {
			var before []byte
			return bucket.ForEach(func(k, v []byte) error {
				if v == nil || before != nil && bytes.Compare(before, k) >= 0 {
					return &CorruptError{Path: path, Err: errors.New("keys out of order")}
				}
				before = bytes.Clone(k)
				if string(name) == "logs" {
					return inspectEntry(path, k, v, &held)
				}
				if bytes.Equal(k, keyAnchor) {
					anchored = bytes.Clone(v)
					return nil
				}
				_, err := verifyStable(path, k, v)
				return err
			})
		})
	})
	if err != nil {
		return held, err
	}
	if anchored == nil {
		_, err = unusedJournal(path)
	} else {
		_, _, err = readJournal(path, anchored)
	}
	return held, err
}

func inspectEntry(path string, k, v []byte, held *sizeIndex) error {
	if len(k) != 8 {
		return &CorruptError{Path: path, Err: fmt.Errorf("index of %d bytes", len(k))}
	}
	index := binary.BigEndian.Uint64(k)
	var e raft.Log
	err := readVerified(path, index, &e, func(_ uint64, e *raft.Log) error {
		if err := codec.NewDecoderBytes(v, &codec.MsgpackHandle{}).Decode(e); err != nil {
			return &CorruptError{Path: path, Index: index, Err: err}
		}
		return nil
	})
	if err != nil {
		return err
	}
	held.push(index, sizeOf(&e))
	return nil
}

// LockedError reports that another process has locked the file.
type LockedError struct {
	Path string
	PID  int // process that holds the lock; 0 if unknown
	Name string
}

func (e *LockedError) Error() string {
	holder := "another process"
	if e.PID != 0 {
		holder = fmt.Sprintf("process %d (%s)", e.PID, e.Name)
	}
	return fmt.Sprintf("raft log %s is in use by %s: each data directory is for one process; stop that process, or give this node a data directory of its own", e.Path, holder)
}

func openError(path string, err error) error {
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		pid, name := lockHolder(path)
		return &LockedError{Path: path, PID: pid, Name: name}
	case errors.Is(err, bolterrors.ErrInvalid), errors.Is(err, bolterrors.ErrChecksum), errors.Is(err,
		bolterrors.ErrVersionMismatch):
		return &CorruptError{Path: path, Err: err}
	default:
		return fmt.Errorf("open raft log %s: %w", path, err)
	}
}

// lockHolder finds the process that has locked path with flock(2). It reads /proc/locks (proc(5)),
// which has lines such as
//
//	1: FLOCK  ADVISORY  WRITE 708 00:13:16513 0 EOF
func lockHolder(path string) (pid int, name string) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, ""
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, ""
	}
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return 0, ""
	}
	inode := ":" + strconv.FormatUint(stat.Ino, 10)
	for line := range strings.Lines(string(locks)) {
		f := strings.Fields(line)
		if len(f) < 6 || f[1] != "FLOCK" || !strings.HasSuffix(f[5], inode) {
			continue
		}
		pid, err := strconv.Atoi(f[4])
		if err != nil || pid <= 0 {
			continue
		}
		comm, err := os.ReadFile("/proc/" + f[4] + "/comm")
		if err != nil {
			continue
		}
		return pid, strings.TrimSpace(string(comm))
	}
	return 0, ""
}

// checksumBackend adds checksums to the values of Raft's stable store, and verifies them on reads.
// Log entries pass through unchanged, because Store handles their checksums.
type checksumBackend struct {
	backend
	path string
}

func (c *checksumBackend) Set(key, value []byte) error {
	sealed := append(make([]byte, 0, len(value)+sumSize), value...)
	return c.backend.Set(key, appendSum(sealed, stableSum(key, value)))
}

func (c *checksumBackend) Get(key []byte) ([]byte, error) {
	sealed, err := c.backend.Get(key)
	if err != nil {
		return nil, err
	}
	return verifyStable(c.path, key, sealed)
}

func verifyStable(path string, key, sealed []byte) ([]byte, error) {
	value, sum, err := cutSum(sealed)
	if err == nil && stableSum(key, value) != sum {
		err = errChecksum
	}
	if err != nil {
		return nil, &CorruptError{Path: path, Err: fmt.Errorf("value of %s: %w", key, err)}
	}
	return value, nil
}
