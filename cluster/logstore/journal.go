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
	// JournalBytes is the file size of a new journal. It limits how many entries can be waiting to
	// be moved to bbolt, and so the memory and disk time that they need.
	JournalBytes = 2 << 20
	// minBufferSize is large enough for Go to page-align the buffer, which direct I/O requires.
	minBufferSize = 64 << 10
)

// journal is a write-ahead log in front of the bbolt database. It makes an append cost one write
// and one sync. bbolt alone needs two syncs per append, and rewrites the page with the last entries
// each time.
//
// The journal file has two halves. Appends fill one half, while a goroutine moves the entries of
// the other half to bbolt.
//
// Moving entries takes two steps: storing them in bbolt, and advancing the position at which replay
// starts (see the `anchor` type). After a crash between the steps, the same entries are stored
// again. That is harmless, because those entries cannot have been deleted or replaced in the
// meantime.
type journal struct {
	backend
	path  string // path of the database
	log   *slog.Logger
	guard func(what string, write func() error) error

	// The `writing` mutex is held during an append, and guards the fields below.
	writing sync.Mutex
	file    syncedFile
	head    anchor     // current position in the journal; head.next is the number of the next record to write
	half    int        // half of the file (0 or 1) that appends currently fill
	used    int        // bytes used in the current half
	moving  chan error // receives the result of the running move to bbolt; nil if there is none
	// whether the last move of entries to bbolt failed; if so, the inactive half of the file must
	// not be overwritten yet
	behind bool
	buffer []byte

	// mu guards these fields. It is not held during a write.
	mu      sync.Mutex
	unmoved []*raft.Log // entries not yet moved to bbolt, ordered by index
	broken  error       // set if an append failed and its data could not be invalidated in the file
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

// open opens an existing journal, moves its entries to bbolt, and adds them to `held`, the index of
// entry sizes. If the database has no journal yet, open creates one of the given size, in bytes.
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

// skipRecord advances the journal's record number by one, so that replay ignores a partly written
// record with the skipped number. It also moves all entries to bbolt. After an error, the caller
// must stop writing records, because the new number may not have reached the disk.
func (j *journal) skipRecord() error {
	_ = j.awaitMove() // the error is ignored, because the move below retries the same entries
	j.head.next++
	j.startMove()
	return j.awaitMove()
}

func (j *journal) StoreLog(e *raft.Log) error { return j.StoreLogs([]*raft.Log{e}) }

// StoreLogs appends entries to the journal. It keeps references to them, so the caller must not
// modify them afterwards.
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

// fits reports whether a record of this size fits into the current half of the journal, so that
// appending it needs no additional disk space.
func (j *journal) fits(size int) bool {
	j.writing.Lock()
	defer j.writing.Unlock()
	return j.file != nil && j.used+size <= (j.head.size-block)/2
}

// switchHalves directs appends to the other half of the journal file. It first waits until that
// half is safe to overwrite. It also starts moving the newly written entries to bbolt in the
// background.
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
	_ = j.awaitMove() // the error is ignored, because the move below retries the same entries
	if first, _ := j.span(); first == 0 {
		return nil
	}
	j.startMove()
	return j.awaitMove()
}

// startMove starts moving all journal entries to bbolt in the background. Any previous move must
// have finished.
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

// span returns the first and last index of the entries that have not been moved to bbolt yet, or
// zeros if there are none. Readers must call span before they read bbolt. In the opposite order,
// they could miss an entry that is moved to bbolt between the two reads.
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

// DeleteRange deletes entries from bbolt. If the range includes entries that are still in the
// journal, it first moves them to bbolt, and appends are blocked during that move.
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

// Close moves all entries to bbolt, and then closes the files. Entries are safer in bbolt: if the
// journal's last record were corrupted on disk, replay would mistake it for an interrupted write
// and silently drop it.
func (j *journal) Close() (err error) {
	j.writing.Lock()
	defer j.writing.Unlock()
	if j.file != nil {
		_ = j.flush() // the error is ignored, because the next start moves the remaining entries
		err, j.file = j.file.Close(), nil
	}
	return errors.Join(err, j.backend.Close())
}
