package logstore

import (
	"bytes"
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// smallJournal is the size of a journal with four blocks in each half.
const smallJournal = 9 * block

// fullJournal is a journal size that is too small for any record, so that all appends go directly
// to bbolt.
const fullJournal = block + 2

// faultyFile is a journal file whose writes fail when the faulty backend is set to fail the
// "journal" operation.
type faultyFile struct {
	syncedFile
	f *faulty
}

func (f faultyFile) WriteAt(b []byte, at int64) (n int, err error) {
	err = f.f.do("journal", func() (err error) { n, err = f.syncedFile.WriteAt(b, at); return err })
	return n, err
}

func openJournal(t *testing.T, cfg Config) (*Store, *faulty) {
	cfg.journalSize = smallJournal
	return openFaulty(t, path(t), cfg)
}

func appendEach(t *testing.T, s *Store, from, to uint64) {
	t.Helper()
	for _, e := range entries(from, to, 1) {
		must(t, s.StoreLog(e))
	}
}

// stallUntil blocks writes until the returned function is called.
func (f *faulty) stallUntil() (release func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stall = make(chan struct{})
	return func() { close(f.stall) }
}

// image holds the contents of a log's two files. A nil slice means that the file does not exist.
type image struct{ db, journal []byte }

func imageOf(path string) image {
	db, _ := os.ReadFile(path)
	journal, _ := os.ReadFile(JournalPath(path))
	return image{db, journal}
}

// restore writes the files to a new directory, and returns the path of the database.
func (i image) restore(t *testing.T) string {
	p := path(t)
	for name, content := range map[string][]byte{p: i.db, JournalPath(p): i.journal} {
		if content != nil {
			must(t, os.WriteFile(name, content, 0o600))
		}
	}
	return p
}

// crashed simulates a crash: it copies the files of s without closing s, and opens the copy.
func crashed(t *testing.T, s *Store) *Store {
	return open(t, imageOf(s.path).restore(t), Config{Snapshot: s.cfg.Snapshot})
}

func assertLog(t *testing.T, s *Store, from, to uint64, want string) {
	t.Helper()
	if got := held(t, s, from, to); got != want {
		t.Errorf("the log is %s, want %s", got, want)
	}
}

// If Open fails while it creates the journal, the next Open finishes creating it.
func TestJournalIsCreatedAfterAFailedStart(t *testing.T) {
	for _, persisted := range []bool{false, true} {
		p, f := path(t), &faulty{}
		f.set(persisted, "set")
		if _, err := Open(p, Config{
			wrap: func(b backend) backend { f.backend = b; return f },
		}); !errors.Is(err, errDisk) {
			t.Fatalf("got %v", err)
		}
		s, f := openFaulty(t, p, Config{})
		f.set(false, "append") // make appends to bbolt fail
		appendEach(t, s, 1, 2)
		after := crashed(t, s)
		assertLog(t, after, 1, 3, "1:1 2:1 3:-")
		if after.Bytes() != s.Bytes() {
			t.Errorf("after a crash: %d of %d bytes", after.Bytes(), s.Bytes())
		}
	}
}

func TestDamagedJournal(t *testing.T) {
	s, _ := openJournal(t, Config{})
	early := imageOf(s.path)
	appendEach(t, s, 1, 11) // entries 9 to 11 land in blocks 1 to 3
	must(t, s.journal.awaitMove())
	whole := imageOf(s.path)
	other, _ := openJournal(t, Config{})
	bare := path(t)
	must(t, create(bare, time.Second))
	flipped := func(at int) image {
		b := bytes.Clone(whole.journal)
		b[at] ^= 1
		return image{whole.db, b}
	}
	for name, damaged := range map[string]image{
		"label":                    flipped(3),
		"head of the first record": flipped(block + 20),
		"head of a later record":   flipped(2*block + 3),
		"entry":                    flipped(2*block + recordHead + 30),
		"cut short":                {whole.db, whole.journal[:3*block]},
		"no journal":               {whole.db, nil},
		"another journal":          {whole.db, imageOf(other.path).journal},
		"no database":              {nil, whole.journal},
		"earlier database":         {early.db, whole.journal},
		"database without anchor":  {imageOf(bare).db, whole.journal},
		"anchor":                   {bytes.ReplaceAll(whole.db, s.journal.head.id[:], make([]byte, 16)), whole.journal},
	} {
		p := damaged.restore(t)
		if _, err := Open(p, Config{}); !errors.As(err, new(*CorruptError)) {
			t.Errorf("%s: got %v, want a CorruptError", name, err)
		}
		if !reflect.DeepEqual(imageOf(p), damaged) {
			t.Errorf("%s: the files were changed", name)
		}
	}
	torn := flipped(3*block + recordHead)
	assertLog(t, open(t, torn.restore(t), Config{}), 9, 11, "9:1 10:1 11:-")
	must(t, s.Close())
	torn.db = imageOf(s.path).db
	assertLog(t, open(t, torn.restore(t), Config{}), 9, 11, "9:1 10:1 11:1")
}

func TestFailedJournalWriteLeavesNothingBehind(t *testing.T) {
	for _, persisted := range []bool{false, true} {
		s, f := openJournal(t, Config{})
		s.journal.file = faultyFile{s.journal.file, f}
		appendEach(t, s, 1, 2)
		f.set(persisted, "journal")
		if err := s.StoreLogs(entries(3, 4, 1)); err == nil || !strings.Contains(err.Error(), errDisk.Error()) {
			t.Fatalf("got %v", err)
		}
		f.set(false)
		assertLog(t, s, 2, 4, "2:1 3:- 4:-")
		assertLog(t, crashed(t, s), 2, 4, "2:1 3:- 4:-")
		must(t, s.StoreLogs(entries(3, 3, 2)))
		assertLog(t, crashed(t, s), 2, 4, "2:1 3:2 4:-")
	}
}

func TestJournalEndsTheProcess(t *testing.T) {
	for says, deadline := range map[string]time.Duration{
		"cannot be undone": time.Minute, "append to": time.Second, "move the journal": time.Second,
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			exited := make(chan error, 4)
			s, f := openJournal(t, Config{Exit: func(err error) { exited <- err }, WriteDeadline: time.Minute})
			if says == "move the journal" {
				appendEach(t, s, 1, 4)
			} else {
				s.journal.file = faultyFile{s.journal.file, f}
			}
			s.deadline = deadline // shorten the deadline only after the setup writes
			if says == "cannot be undone" {
				f.set(true, "journal", "set")
			} else {
				defer f.stallUntil()()
			}
			go func() { _ = s.StoreLogs(entries(5, 5, 1)) }()
			select {
			case err := <-exited:
				if !strings.Contains(err.Error(), says) {
					t.Errorf("exit says %v", err)
				}
			case <-time.After(20 * time.Second):
				t.Error("the process goes on")
			}
		})
	}
}

// While bbolt has no space, the journal fills up and then rejects appends. It overwrites nothing.
func TestFailedMoveGoesOnLater(t *testing.T) {
	for _, op := range []string{"append", "set"} {
		for _, persisted := range []bool{false, true} {
			s, f := openJournal(t, Config{})
			f.set(persisted, op)
			appendEach(t, s, 1, 8)
			for range 2 {
				if s.StoreLogs(entries(9, 9, 1)) == nil || s.DeleteRange(8, 8) == nil {
					t.Fatal("a full journal was changed")
				}
			}
			assertLog(t, crashed(t, s), 1, 9, "1:1 2:1 3:1 4:1 5:1 6:1 7:1 8:1 9:-")
			f.set(false)
			appendEach(t, s, 9, 9)
			must(t, s.journal.awaitMove())
			assertLog(t, crashed(t, s), 1, 9, "1:1 2:1 3:1 4:1 5:1 6:1 7:1 8:1 9:1")
		}
	}
}

// Appends must not wait for bbolt. The test blocks bbolt, so an append that waited would exceed the
// write deadline.
func TestAppendsGoOnWhileBoltIsBusy(t *testing.T) {
	s, f := openJournal(t, Config{})
	appendEach(t, s, 1, 5)
	must(t, s.journal.awaitMove())
	release := f.stallUntil()
	compacted := make(chan error)
	go func() { compacted <- s.DeleteRange(1, 3) }()
	appendEach(t, s, 6, 12)
	release()
	must(t, <-compacted)
	assertLog(t, s, 3, 12, "3:- 4:1 5:1 6:1 7:1 8:1 9:1 10:1 11:1 12:1")
	must(t, s.journal.awaitMove())
	if n := len(s.journal.unmoved); n != 4 {
		t.Errorf("%d entries are kept in memory, want those of one half", n)
	}
}

func TestSnapshotVoidsTheJournal(t *testing.T) {
	var newest snap
	s, _ := openJournal(t, Config{Snapshot: newest.newest})
	appendEach(t, s, 1, 3)
	newest.publish(2, 1)
	assertLog(t, s, 1, 3, "1:1 2:1 3:1")
	newest.publish(3, 2)
	assertLog(t, crashed(t, s), 1, 3, "1:- 2:- 3:2")
	must(t, s.StoreLogs(entries(4, 4, 2)))
	newest.publish(4, 2)
	assertLog(t, crashed(t, s), 1, 4, "1:- 2:- 3:- 4:2")
}

// A buffer that is not aligned for direct I/O is still written.
func TestUnalignedWrite(t *testing.T) {
	s, _ := openJournal(t, Config{})
	s.journal.buffer = make([]byte, minBufferSize)[1:]
	appendEach(t, s, 1, 2)
	assertLog(t, crashed(t, s), 1, 2, "1:1 2:1")
}

// goldenAnchor is the anchor for testdata/v1.journal: the value in bbolt that marks where replay
// starts. The file contains records 8, 6 and 7, in this order. Record 6 has already been moved to
// bbolt.
const goldenAnchor = "0123456789abcdef\x00\x00\x00\x00\x00\x00\x40\x00\x00\x00\x00\x00\x00\x00\x00\x07\x5a\x01\x3e\xab\x02"

func TestGoldenJournal(t *testing.T) {
	file, err := os.ReadFile("testdata/v1.journal")
	must(t, err)
	a, err := decodeAnchor([]byte(goldenAnchor))
	must(t, err)
	got, next, err := replay(file, a)
	must(t, err)
	want := []*raft.Log{
		{
			Index: 21, Term: 2, Type: raft.LogConfiguration, Data: []byte("a"), Extensions: []byte("x"),
			AppendedAt: time.Unix(1700000000, 5).UTC(),
		},
		{Index: 22, Term: 2, Data: []byte("bb"), Extensions: []byte("y")},
		{Index: 23, Term: 3, Data: []byte("ccc"), Extensions: []byte("z")},
	}
	if next != 9 || !reflect.DeepEqual(got, want) {
		t.Errorf("next record %d, entries %+v", next, got)
	}
	written := bytes.Repeat([]byte{1}, block)
	if encodeRecord(written, a.id, 7, want[:2]); !bytes.Equal(written, file[3*block:]) {
		t.Error("records are written in another format")
	}
}

// After any part of a journal has been overwritten, replay returns either a prefix of the original
// entries or an error. Any input that decodes as entries must re-encode to the same bytes.
func FuzzJournal(f *testing.F) {
	whole, err := os.ReadFile("testdata/v1.journal")
	a, errAnchor := decodeAnchor([]byte(goldenAnchor))
	want, _, errReplay := replay(whole, a)
	if err := errors.Join(err, errAnchor, errReplay); err != nil {
		f.Fatal(err)
	}
	f.Add(uint16(block+24), []byte{0xff})
	f.Add(uint16(2*block), whole[block:block+80])
	f.Add(uint16(3*block+recordHead), whole[block+recordHead:][:37])
	f.Fuzz(func(t *testing.T, at uint16, b []byte) {
		file := bytes.Clone(whole)
		copy(file[int(at)%len(file):], b)
		if got, _, _ := replay(file, a); len(got) > 0 && !reflect.DeepEqual(got, want[:min(len(got), len(want))]) {
			t.Fatalf("got %+v", got)
		}
		if list, err := decodeEntries(b); err == nil {
			record := make([]byte, recordSize(list))
			if encodeRecord(record, a.id, 1, list); !bytes.HasPrefix(record[recordHead:], b) {
				t.Fatalf("%x was accepted as %+v", b, list)
			}
		}
	})
}

// Prepare reports that space is reserved only if the entries fit in the journal and no write to
// bbolt is needed. Prepare fails while the disk is full.
func TestPrepare(t *testing.T) {
	var room error
	s := open(t, path(t), Config{Room: func(int) error { return room }, journalSize: smallJournal})
	expect := func(size int, want bool) {
		t.Helper()
		if got, err := s.Prepare([]*raft.Log{entry(9, 1, strings.Repeat("x", size))}); got != want ||
			!errors.Is(err, room) {
			t.Errorf("%d bytes: %v, %v", size, got, err)
		}
	}
	expect(1, true)
	appendEach(t, s, 1, 3)
	expect(block, false)
	room = errDisk
	expect(1, false)
}
