package fsm_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// logFixture keeps reference data against which tests compare the stored audit log. The data is a
// Merkle tree and a copy of each record, taken before the record is packed into a block.
type logFixture struct {
	*fixture
	disk   vfs.FS
	random *rand.ChaCha8
	all    []fsm.AuditRecord
	hashes []tlog.Hash
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newLogFixture(t *testing.T) *logFixture {
	w := &logFixture{
		fixture: &fixture{Builder: &fsmtest.Builder{}, t: t}, disk: vfs.NewMem(), random: rand.NewChaCha8([32]byte{}),
	}
	w.s = must(fsm.Open(fsm.Options{Dir: "state", FS: w.disk}))
	t.Cleanup(func() {
		fsmtest.Check(t, w.s)
		must(0, w.s.Close())
	})
	w.ok(w.Genesis(), w.Enroll("alice", "t"))
	return w
}

func (w *logFixture) ReadHashes(indexes []int64) (out []tlog.Hash, _ error) {
	for _, i := range indexes {
		out = append(out, w.hashes[i])
	}
	return out, nil
}

func (w *logFixture) ok(commands ...fsm.Command) {
	w.t.Helper()
	w.fixture.ok(commands...)
	for r, err := range w.s.AuditRecords(uint64(len(w.all)), w.s.AuditSize()) {
		w.all = append(w.all, must(r, err))
		w.hashes = append(w.hashes, must(tlog.StoredHashes(int64(r.Seq), r.LeafBytes(), w))...)
	}
}

// fill applies the given number of Raft entries, each with 50 commands.
func (w *logFixture) fill(entries int) {
	rng := rand.New(w.random)
	for range entries {
		commands := make([]fsm.Command, 50)
		for i := range commands {
			a := fsm.Audit{
				Action: []string{"reveal", "inject", "put"}[rng.IntN(3)], Resource: fmt.Sprintf("v%d/dir%d/s%d",
					rng.IntN(3), rng.IntN(90), rng.IntN(12)),
				Decision: fsm.Allowed, Policies: []string{"shipped"}, Private: make([]byte, 90),
			}
			must(w.random.Read(a.Private))
			if rng.IntN(40) == 0 {
				a = fsm.Audit{Action: fsm.ActionJoin, Decision: fsm.Denied, Detail: fmt.Sprint("try ", i)}
			}
			commands[i] = fsm.Command{Principal: fmt.Sprint("workload/w", rng.IntN(200)), Audits: []fsm.Audit{a}}
		}
		w.Time = w.Now() + 7
		w.ok(commands...)
	}
}

func (w *logFixture) checkpointOf(size uint64) fsm.Command {
	root := must(tlog.TreeHash(int64(size), w))
	return w.do(&fsm.Checkpoint{Size: size, Root: root[:], Time: w.Now(), Signatures: []fsm.Signature{{Node: "n1"}}})
}

func (w *logFixture) sign() uint64 {
	w.ok(w.checkpointOf(w.s.AuditSize()))
	return w.s.AuditSize()
}

func (w *logFixture) signed() (sizes []uint64) {
	for c := range w.s.Checkpoints(0) {
		sizes = append(sizes, c.Size)
	}
	return sizes
}

func (w *logFixture) admit(id string) {
	w.ok(w.joinToken(id), w.join(id, nil), w.approve(id))
}

func (w *logFixture) prune(want fsm.Code, below uint64) {
	w.t.Helper()
	w.Index++
	if got := w.s.Prune(w.Index, below); got != want {
		w.t.Fatalf("prune below %d: %v, want %v", below, got, want)
	}
}

func (w *logFixture) reopen() {
	must(0, w.s.Close())
	w.s = must(fsm.Open(fsm.Options{Dir: "state", FS: w.disk}))
}

func (w *logFixture) provable(seq uint64) {
	w.t.Helper()
	size := w.s.AuditSize()
	if !bytes.Equal(must(w.s.AuditLeaf(seq)), w.all[seq].LeafBytes()) ||
		!slices.Equal(must(w.s.ProveRecord(seq, size)), must(tlog.ProveRecord(int64(size), int64(seq), w))) {
		w.t.Fatalf("record %d or its proof has changed", seq)
	}
}

// compare checks every way of reading the audit log against the reference copy.
func (w *logFixture) compare() {
	w.t.Helper()
	fsmtest.Check(w.t, w.s)
	first, size := w.s.AuditFirst(), w.s.AuditSize()
	next := first
	for r, err := range w.s.AuditRecords(first, size+9) {
		if !bytes.Equal(must(r, err).LeafBytes(), w.all[next].LeafBytes()) {
			w.t.Fatalf("record %d is %+v", next, r)
		}
		next++
	}
	if next != size {
		w.t.Fatalf("read up to %d of %d", next, size)
	}
	sizes := w.signed()
	for seq := first; seq < size; seq += 85 {
		w.provable(seq)
		sizes = append(sizes, max(seq, 1))
		since := w.all[seq].Time
		from := max(first, uint64(slices.IndexFunc(w.all, func(r fsm.AuditRecord) bool { return r.Time >= since })))
		if got := must(w.s.AuditSpans(since, 0)); !slices.Equal(got, []fsm.AuditSpan{{From: from, To: size}}) {
			w.t.Fatalf("since record %d: %v", from, got)
		}
	}
	for _, old := range sizes {
		if !slices.Equal(must(w.s.ProveTree(old, size)), must(tlog.ProveTree(int64(size), int64(old), w))) {
			w.t.Fatalf("the proof from size %d has changed", old)
		}
	}
	queries := []fsm.AuditQuery{
		{},
		{Resources: []string{"absent", "v1", "v1/dir1"}},
		{Resources: []string{""}},
		{Principals: []string{"user/", "workload/w1"}},
		{Resources: []string{"v1/"}, Actions: []string{"reveal", "inject"}},
		{Where: func(r fsm.AuditRecord) bool { return r.Decision == fsm.Denied }},
	}
	for _, r := range w.all[300:310] {
		queries = append(queries, fsm.AuditQuery{Resources: []string{r.Resource}, Principals: []string{r.Principal}},
			fsm.AuditQuery{Resources: []string{r.Resource[:strings.LastIndex(r.Resource, "/")+1]}})
	}
	among := func(names []string, have string) bool {
		return names == nil || slices.ContainsFunc(names, func(n string) bool {
			return n == have || strings.HasSuffix(n, "/") && strings.HasPrefix(have, n)
		})
	}
	for _, q := range queries {
		for _, in := range []fsm.AuditSpan{{To: size}, {From: 257, To: size - 300}} {
			var got, want []uint64
			for r, err := range w.s.AuditFind(w.t.Context(), in, q) {
				got = append(got, must(r, err).Seq)
			}
			for _, r := range slices.Backward(w.all[in.From:in.To]) {
				if r.Seq >= first && among(q.Principals, r.Principal) && among(q.Resources, r.Resource) &&
					among(q.Actions, r.Action) && (q.Where == nil || q.Where(r)) {
					want = append(want, r.Seq)
				}
			}
			if !slices.Equal(got, want) {
				w.t.Fatalf("%+v in %v: %v, want %v", q, in, got, want)
			}
		}
	}
}

// keys returns the number of keys with a prefix, and a hash of those keys and their values.
func (w *logFixture) keys(prefix string) (n int, sum string) {
	h := sha256.New()
	must(0, w.s.Replicated(func(key, value []byte) error {
		if bytes.HasPrefix(key, []byte(prefix)) {
			n++
			h.Write(slices.Concat(key, value))
		}
		return nil
	}))
	return n, fmt.Sprintf("%x", h.Sum(nil)[:12])
}

func TestBlocksAcrossRestarts(t *testing.T) {
	w := newLogFixture(t)
	w.fill(30)
	for range 7 {
		w.compare()
		w.reopen()
		w.fill(1)
	}
	if n, _ := w.keys("hash/"); n != 7 {
		t.Errorf("%d keys of hashes for 7 blocks", n)
	}
}

// Nodes of different builds must produce identical blocks and Bloom filters.
func TestBlocksKeepTheirEncoding(t *testing.T) {
	w := newLogFixture(t)
	w.fill(12)
	if _, sum := w.keys("leaf"); sum != "bc301828f93bb4b63800ab11" {
		t.Errorf("the stored form has the hash %s", sum)
	}
}

func TestPrunedLog_Slow(t *testing.T) {
	w := newLogFixture(t)
	var sizes []uint64
	for i := range 9 {
		w.fill(7)
		if i == 3 {
			w.admit("n2")
			w.fill(7)
		}
		sizes = append(sizes, w.sign())
	}
	w.fill(1)
	w.prune(fsm.CodeInvalid, sizes[8]+1)
	for _, below := range []uint64{2048, sizes[7] - 3} {
		w.prune(fsm.CodeOK, below)
		w.prune(fsm.CodeInvalid, below)
		for range 2 {
			w.compare()
			for _, seq := range []uint64{0, 1403, 1404} { // records of the genesis, the join and the approval
				w.provable(seq)
			}
			for _, seq := range []uint64{1, 1402, below - 1} {
				if _, err := w.s.AuditLeaf(seq); !errors.Is(err, fsm.ErrPruned) {
					t.Fatalf("record %d: %v", seq, err)
				}
			}
			var errs []error
			for _, err := range w.s.AuditRecords(0, w.s.AuditSize()) {
				errs = append(errs, err)
			}
			if len(errs) != 2 || errs[0] != nil || !errors.Is(errs[1], fsm.ErrPruned) {
				t.Fatalf("reading over the gap: %v", errs)
			}
			w.reopen()
			w.fill(4)
		}
	}
	if got, want := w.signed(), []uint64{sizes[0], sizes[2], sizes[3], sizes[7], sizes[8]}; !slices.Equal(got, want) {
		t.Errorf("checkpoints %v, want %v", got, want)
	}
	w.want(fsm.CodeInvalid, w.checkpointOf(sizes[1]))
	fsmtest.Check(t, w.s, restored(t, w.s))

	if _, err := w.s.ProveRecord(600, 3000); !errors.Is(err, fsm.ErrPruned) {
		t.Errorf("a proof in the gap: %v", err)
	}
	archive := w.s.AuditHashes(func(from, to uint64) (leaves [][]byte, _ error) {
		for _, r := range w.all[from:to] {
			leaves = append(leaves, r.LeafBytes())
		}
		return leaves, nil
	})
	if !slices.Equal(must(tlog.ProveRecord(3000, 600, archive)), must(tlog.ProveRecord(3000, 600, w))) {
		t.Error("the proof with the archive is wrong")
	}
	w.all[610].Principal = "user/other"
	if _, err := tlog.ProveRecord(3000, 600, archive); err == nil {
		t.Error("a changed archive was accepted")
	}
}

func TestPruningFreesTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLogFixture(t)
		used := func() (total int64) {
			synctest.Wait()
			for _, name := range must(w.disk.List("state/db-000001")) {
				total += must(w.disk.Stat("state/db-000001/" + name)).Size()
			}
			return total
		}
		w.fill(400)
		w.reopen()
		inBlocks := used()
		w.prune(fsm.CodeOK, w.sign())
		w.ok(w.tick())
		if pruned := used(); pruned > inBlocks/20 {
			t.Errorf("%d bytes in blocks, %d pruned", inBlocks, pruned)
		}
	})
}

func TestOldCheckpointsAreThinned(t *testing.T) {
	w := newLogFixture(t)
	w.later(hour - w.Now()%hour)
	var all []uint64
	sign := func(n int) {
		for range n {
			w.ok(w.do(nil))
			all = append(all, w.sign())
		}
	}
	sign(4)
	w.admit("n2")
	sign(4)
	w.later(hour)
	sign(3)
	w.fill(330)
	sign(2)
	w.later(hour)
	sign(3)
	w.later(23 * hour)
	sign(1)
	want := append([]uint64{all[0], all[3], all[4], all[7], all[10]}, all[12:]...)
	if got := w.signed(); !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestReadersMissNothingWhileBlocksAreBuilt(t *testing.T) {
	w := newLogFixture(t)
	w.fill(9)
	size, next := w.s.AuditSize(), uint64(0)
	for r, err := range w.s.AuditRecords(0, size) {
		if must(r, err).Seq == 0 {
			w.fill(9)
		}
		next++
	}
	if next != size {
		t.Errorf("read %d of %d", next, size)
	}
}

// The test damages a block of audit records, and then searches for a name that is not in the log.
// The search must succeed, which proves that it used the index to skip the damaged block.
func TestSearchesUseTheIndex(t *testing.T) {
	w := newLogFixture(t)
	w.fill(12)
	search := func(ctx context.Context, resource string) (last error) {
		for _, last = range w.s.AuditFind(ctx, fsm.AuditSpan{To: 600}, fsm.AuditQuery{Resources: []string{resource}}) {
		}
		return last
	}
	flip := func(b []byte) { b[0] ^= 2 }
	must(0, w.s.Overwrite("leafpack/", 256, flip))
	if absent, present := search(t.Context(), "v1/absent"), search(t.Context(), "v1/"); absent != nil ||
		present == nil {
		t.Errorf("absent: %v, present: %v", absent, present)
	}
	must(0, w.s.Overwrite("leafpack/", 256, flip))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := search(ctx, "v1/absent"); !errors.Is(err, context.Canceled) {
		t.Errorf("a canceled search: %v", err)
	}
}

func TestVerifyFindsDamagedBlocks(t *testing.T) {
	w := newLogFixture(t)
	w.fill(18)
	w.sign()
	w.prune(fsm.CodeOK, 520)
	w.fill(1)
	for prefix, n := range map[string]uint64{
		"leafpack/": 512, "leafprivate/": 512, "leafindex/": 512, "leafkept/": 0, "leafhashes/": 0, "hash/": 255,
	} {
		flip := func(b []byte) {
			if prefix == "leafhashes/" {
				b = b[:64]
			}
			b[len(b)-1] ^= 1
		}
		must(0, w.s.Overwrite(prefix, n, flip))
		if w.s.Verify() == nil {
			t.Errorf("a change of %s%d was not found", prefix, n)
		}
		must(0, w.s.Overwrite(prefix, n, flip))
	}
}

// Packing audit records into blocks must not accumulate sublevels in Pebble's level 0, because each
// sublevel slows every read of the state.
func TestBlocksPileUpNoSublevels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLogFixture(t)
		for range 30 {
			w.fill(6)
			must(0, w.s.Flush())
			synctest.Wait()
		}
		if n := w.s.Sublevels(); n > 12 {
			t.Errorf("%d sublevels after 30 flushes", n)
		}
	})
}

// After a restore, the audit records (leaves) cached in memory belong to the old audit log. They
// must not be packed into the new log's blocks.
func TestBlocksAfterARestore(t *testing.T) {
	w, other := newLogFixture(t), newLogFixture(t)
	other.random = rand.NewChaCha8([32]byte{1})
	w.fill(8)
	other.fill(8)
	e := must(w.s.Export(fsm.ExportOptions{}))
	must(0, other.s.Restore(io.NopCloser(e)))
	must(0, e.Close())
	w.s, other.s = other.s, w.s
	w.fill(8)
	w.compare()
}

// AuditSpans used to loop forever if records were pruned while it ran.
func TestAuditSpansDuringPruning(t *testing.T) {
	w := newLogFixture(t)
	w.fill(10)
	size, done := w.sign(), make(chan struct{})
	go func() {
		defer close(done)
		for w.s.AuditFirst() < size {
			must(w.s.AuditSpans(0, 0))
		}
	}()
	for below := range size {
		w.prune(fsm.CodeOK, below+1)
	}
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("AuditSpans does not return")
	}
}
