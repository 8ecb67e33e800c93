package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

const (
	// JournalBytes is the combined size of both halves of a new journal. It bounds the memory and
	// disk space for entries not yet moved to bbolt, and how long a move keeps the disk busy.
	JournalBytes = 2 << 20
	// minBufferSize is large enough for Go to page-align the buffer, which direct I/O requires.
	minBufferSize = 64 << 10
)

// journal is a write-ahead backend that appends with one write and one sync. bbolt alone needs two
// syncs, and rewrites the last entries each time.
//
// Appends fill one half of the file, while a goroutine moves the entries of the other half to
// bbolt. A move stores the entries first, and then the anchor, which marks where replay starts.
// After a crash between the two, the next start stores the same entries again. That is harmless,
// because no entry is deleted or replaced until the anchor has advanced past its record.
type journal struct {
	backend
	path  string // path of the database
	log   *slog.Logger
	guard func(what string, write func() error) error

	// writing is held during an append, and guards these fields.
	writing sync.Mutex
	file    syncedFile
	head    anchor     // head.next is the number of the next record
	half    int        // half of the file (0 or 1) that appends currently fill
	used    int        // bytes used in the current half
	moving  chan error // receives the result of the running move to bbolt; nil if there is none
	behind  bool       // the last move to bbolt failed, so the other half is not free
	buffer  []byte

	// mu guards these fields. It is not held during a write.
	mu      sync.Mutex
	unmoved []*raft.Log // entries not yet moved to bbolt, ordered by index
	broken  error       // set if a failed append may still be in the file
}

// create creates a journal of the given size, in bytes, for a new database.
func (j *journal) create(size int) error {
	a, err := createJournal(j.path, size)
	if err != nil {
		return err
	}
	if err := j.backend.Set(keyAnchor, a.encode()); err != nil {
		return err
	}
	j.head = *a
	j.file, err = openSynced(JournalPath(j.path))
	return err
}

// open moves the entries of an existing journal to bbolt, and adds them to the size index. For a
// new database it creates a journal of the given size, in bytes.
func (j *journal) open(held *sizeIndex, size int) error {
	stored, err := j.backend.Get(keyAnchor)
	if isNotFound(err) {
		if err := j.create(size); err != nil {
			return fmt.Errorf("create the journal of raft log %s: %w", j.path, err)
		}
		return nil
	}
	if err != nil {
		return err
	}
	if j.unmoved, j.head, err = readJournal(j.path, stored); err != nil {
		return err
	}
	for _, e := range j.unmoved {
		held.push(e.Index, sizeOf(e)-sumSize)
	}
	if err := j.skipRecord(); err != nil {
		return fmt.Errorf("write to raft log %s; check the disk: %w", j.path, err)
	}
	j.file, err = openSynced(JournalPath(j.path))
	return err
}

// skipRecord flushes the journal and skips the next record number, so that replay ignores anything
// that an incomplete write left under that number. After an error no further record may be written,
// because it is unknown which anchor is on disk.
func (j *journal) skipRecord() error {
	_ = j.awaitMove() // if this move failed, the next move retries it
	j.head.next++
	j.startMove()
	return j.awaitMove()
}

func (j *journal) StoreLog(e *raft.Log) error { return j.StoreLogs([]*raft.Log{e}) }

// StoreLogs retains the entries, so the caller must not modify them.
func (j *journal) StoreLogs(entries []*raft.Log) error {
	j.writing.Lock()
	defer j.writing.Unlock()
	if err := j.failure(); err != nil {
		return err
	}
	size, half := recordSize(entries), (j.head.size-block)/2
	if _, last := j.span(); j.file == nil || size > half || entries[0].Index <= last {
		if err := j.flush(); err != nil {
			return err
		}
		return j.backend.StoreLogs(entries)
	}
	if j.used+size > half {
		if err := j.switchHalves(); err != nil {
			return err
		}
	}
	if len(j.buffer) < size {
		j.buffer = make([]byte, max(minBufferSize, min(2*size, half)))
	}
	encodeRecord(j.buffer[:size], j.head.id, j.head.next, entries)
	if _, err := j.file.WriteAt(j.buffer[:size], int64(block+j.half*half+j.used)); err != nil {
		undo := j.skipRecord()
		j.mu.Lock()
		defer j.mu.Unlock()
		j.broken = undo
		return err
	}
	j.head.next++
	j.used += size
	j.mu.Lock()
	defer j.mu.Unlock()
	j.unmoved = append(j.unmoved, entries...)
	return nil
}

// fits reports whether a record of this size can be written without a write to bbolt, which may
// need more disk space.
func (j *journal) fits(size int) bool {
	j.writing.Lock()
	defer j.writing.Unlock()
	return j.file != nil && j.used+size <= (j.head.size-block)/2
}

// switchHalves waits until the other half is free, starts moving this half's entries to bbolt, and
// directs appends to the other half.
func (j *journal) switchHalves() error {
	if _ = j.awaitMove(); j.behind {
		if err := j.flush(); err != nil {
			return err
		}
	}
	j.startMove()
	j.half, j.used = 1-j.half, 0
	return nil
}

// flush moves all entries to bbolt and waits for the move to finish.
func (j *journal) flush() error {
	_ = j.awaitMove() // if this move failed, the next move retries it
	if first, _ := j.span(); first == 0 {
		return nil
	}
	j.startMove()
	return j.awaitMove()
}

// startMove starts moving all entries to bbolt. No other move may be running.
func (j *journal) startMove() {
	j.mu.Lock()
	entries := j.unmoved
	j.mu.Unlock()
	head, done := j.head, make(chan error, 1)
	j.moving = done
	go func() {
		_ = j.guard("move the journal into", func() error {
			err := j.move(entries, head)
			if err != nil {
				j.log.Error("entries stay in the journal, because the database can't be written; check the disk",
					"file", j.path, "error", err)
			}
			done <- err
			return nil
		})
	}()
}

func (j *journal) awaitMove() error {
	if j.moving == nil {
		return nil
	}
	err := <-j.moving
	j.moving, j.behind = nil, err != nil
	return err
}

func (j *journal) move(entries []*raft.Log, head anchor) error {
	if len(entries) > 0 {
		if err := j.backend.StoreLogs(entries); err != nil {
			return err
		}
	}
	if err := j.backend.Set(keyAnchor, head.encode()); err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.unmoved = slices.Delete(j.unmoved, 0, len(entries))
	return nil
}

// span returns the indexes of the first and the last unmoved entry, or zeros. Readers call it
// before they read bbolt, so that they do not miss an entry that is being moved.
func (j *journal) span() (first, last uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(j.unmoved) == 0 {
		return 0, 0
	}
	return j.unmoved[0].Index, j.unmoved[len(j.unmoved)-1].Index
}

// failure returns an error if a failed append could not be undone.
func (j *journal) failure() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.broken
}

func (j *journal) FirstIndex() (uint64, error) {
	first, _ := j.span()
	moved, err := j.backend.FirstIndex()
	return cmp.Or(moved, first), err
}

func (j *journal) LastIndex() (uint64, error) {
	_, last := j.span()
	moved, err := j.backend.LastIndex()
	return max(moved, last), err
}

func (j *journal) GetLog(index uint64, entry *raft.Log) error {
	j.mu.Lock()
	i, found := slices.BinarySearchFunc(j.unmoved, index, func(e *raft.Log, index uint64) int {
		return cmp.Compare(e.Index, index)
	})
	if found {
		*entry = *j.unmoved[i]
	}
	j.mu.Unlock()
	if found {
		return nil
	}
	return j.backend.GetLog(index, entry)
}

// DeleteRange blocks appends only if the range overlaps the journal.
func (j *journal) DeleteRange(from, to uint64) error {
	if first, _ := j.span(); first != 0 && first <= to {
		j.writing.Lock()
		err := j.flush()
		j.writing.Unlock()
		if err != nil {
			return err
		}
	}
	return j.backend.DeleteRange(from, to)
}

// Close flushes the journal, so that later corruption of its last record cannot be mistaken for a
// torn write.
func (j *journal) Close() (err error) {
	j.writing.Lock()
	defer j.writing.Unlock()
	if j.file != nil {
		_ = j.flush() // if the flush fails, the next start retries it
		err, j.file = j.file.Close(), nil
	}
	return errors.Join(err, j.backend.Close())
}
