package logstore

import (
	"bytes"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
)

var cutSeeds = flag.Int("cut.seeds", 2, "how many seeds TestPowerCutAtEveryWrite runs")

// cutter wraps a backend and collects the disk images that a power failure could leave. It takes an
// image after each bbolt transaction and during each journal write.
type cutter struct {
	backend
	path   string
	mu     sync.Mutex // held during a write
	rng    *rand.Rand
	images []image
}

func (c *cutter) after(write func() error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := write()
	c.images = append(c.images, imageOf(c.path))
	return err
}

func (c *cutter) StoreLogs(l []*raft.Log) error {
	return c.after(func() error { return c.backend.StoreLogs(l) })
}

func (c *cutter) DeleteRange(from, to uint64) error {
	return c.after(func() error { return c.backend.DeleteRange(from, to) })
}

func (c *cutter) Set(k, v []byte) error { return c.after(func() error { return c.backend.Set(k, v) }) }

// take returns the disk images collected since the previous call, and the current image.
func (c *cutter) take() (since []image, now image) {
	c.mu.Lock()
	defer c.mu.Unlock()
	since, c.images = c.images, nil
	return since, imageOf(c.path)
}

type cutFile struct {
	syncedFile
	c *cutter
}

// WriteAt records disk images that simulate a torn write. In each image, an arbitrary subset of the
// sectors has reached the disk, and a sector may contain garbage. The images cover both cases for
// the first sector: written and not written.
func (f cutFile) WriteAt(b []byte, at int64) (int, error) {
	const sector = 512
	f.c.mu.Lock()
	defer f.c.mu.Unlock()
	for _, first := range []bool{false, true} {
		torn := imageOf(f.c.path)
		for i := 0; i < len(b); i += sector {
			switch to, luck := torn.journal[int(at)+i:][:sector], f.c.rng.IntN(8); {
			case i == 0 && first, i > 0 && luck > 2:
				copy(to, b[i:])
			case luck == 0:
				copy(to, bytes.Repeat([]byte{byte(f.c.rng.Uint32())}, sector))
			}
		}
		f.c.images = append(f.c.images, torn)
	}
	return f.syncedFile.WriteAt(b, at)
}

func describe(log []*raft.Log) (text string) {
	for _, e := range log {
		text += fmt.Sprintf("%d:%d:%x ", e.Index, e.Term, crc32.ChecksumIEEE(e.Data))
	}
	return text
}

func readAll(t *testing.T, s *Store) (log []*raft.Log) {
	first, err := s.FirstIndex()
	must(t, err)
	last, err := s.LastIndex()
	must(t, err)
	for i := max(first, 1); i <= last; i++ {
		var e raft.Log
		must(t, s.GetLog(i, &e))
		log = append(log, &e)
	}
	return log
}

// After a power failure during a Store call, the log is in its state from either before or after
// the call. Once the call has returned, the change is durable. The test sometimes continues from
// the disk image of a crash. That covers two more cases: a power failure during Open, and
// overwriting torn records.
func TestPowerCutAtEveryWrite(t *testing.T) {
	for seed := range uint64(*cutSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 0))
			start := func(from image) (*Store, *cutter) {
				c := &cutter{path: from.restore(t), rng: rng}
				s := open(t, c.path, Config{
					wrap: func(b backend) backend { c.backend = b; return c }, journalSize: smallJournal,
				})
				s.journal.file = cutFile{s.journal.file, c}
				return s, c
			}
			check := func(i image, allowed ...string) {
				s := open(t, i.restore(t), Config{})
				if got := describe(readAll(t, s)); !slices.Contains(allowed, got) {
					t.Fatalf("after a power cut the log is\n%s\nwant one of\n%s", got, strings.Join(allowed, "\n"))
				}
				must(t, s.Close())
			}
			s, c := start(image{})
			var log []*raft.Log
			for term := range uint64(40) {
				before := describe(log)
				log = changeLog(t, s, log, term, rng)
				if got := describe(readAll(t, s)); got != describe(log) {
					t.Fatalf("the log is %s, want %s", got, describe(log))
				}
				during, now := c.take()
				for _, i := range during {
					check(i, before, describe(log))
				}
				check(now, describe(log))
				if rng.IntN(8) == 0 {
					s, c = start(during[rng.IntN(len(during))])
					log = readAll(t, s)
				}
			}
		})
	}
}

// changeLog makes one random change to a store that contains the given entries, and returns the
// entries that it should contain afterwards.
func changeLog(t *testing.T, s *Store, log []*raft.Log, term uint64, rng *rand.Rand) []*raft.Log {
	n, next := len(log), uint64(1)
	if n > 0 {
		next = log[n-1].Index + 1
	}
	size := 3000
	switch luck := rng.IntN(12); {
	case luck == 0 && n > 1:
		keep := 1 + rng.IntN(n-1)
		must(t, s.DeleteRange(log[keep].Index, next-1))
		return log[:keep]
	case luck == 1 && n > 1:
		drop := 1 + rng.IntN(n-1)
		must(t, s.DeleteRange(log[0].Index, log[drop-1].Index))
		return log[drop:]
	case luck == 2:
		size = smallJournal
	}
	for i := range 1 + rng.Uint64N(3) {
		log = append(log, entry(next+i, term, strings.Repeat(string(rune('A'+term)), rng.IntN(size))))
	}
	must(t, s.StoreLogs(log[n:]))
	return log
}
