package fsm_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
	"github.com/hizo/hizo/fsm/snapshot"
)

// replica is a store with the log and the snapshots that Raft would keep. A simulated crash
// discards unsynced data.
type replica struct {
	t     *testing.T
	fs    *vfs.MemFS
	store *fsm.Store
	snaps *snapshot.Store
	log   *raft.InmemStore // survives crashes, because the real log syncs every entry
}

func newReplica(t *testing.T) *replica {
	r := &replica{t: t, fs: vfs.NewCrashableMem(), log: raft.NewInmemStore()}
	r.open()
	return r
}

func (r *replica) open() {
	r.t.Helper()
	var err error
	r.store, err = fsm.Open(fsm.Options{Dir: "state", FS: r.fs, Halt: func(err error) { r.t.Helper(); r.t.Error(err) }})
	if err != nil {
		r.t.Fatal(err)
	}
	r.snaps, err = r.store.OpenSnapshots(snapshot.Options{Dir: "snapshots", FS: r.fs})
	if err != nil {
		r.t.Fatal(err)
	}
	if _, err := r.store.Recover(r.snaps, r.log); err != nil {
		r.t.Fatal(err)
	}
	// Like Raft, replay all entries after the newest snapshot.
	first := uint64(1)
	if list, _ := r.snaps.List(); len(list) > 0 {
		first = list[0].Index + 1
	}
	last, _ := r.log.LastIndex()
	for i := first; i <= last; i++ {
		var entry raft.Log
		if err := r.log.GetLog(i, &entry); err != nil {
			r.t.Fatal(err)
		}
		if entry.Type == raft.LogCommand {
			r.store.Apply(&entry)
		}
	}
}

// crash simulates a power loss and reopens the replica. The disk keeps all synced data, and the
// given percentage of unsynced data.
func (r *replica) crash(rng *rand.Rand, unsynced int) {
	r.t.Helper()
	old := r.store
	r.fs = r.fs.CrashClone(vfs.CrashCloneCfg{
		UnsyncedDataPercent: unsynced, RNG: rng,
	})
	r.open()
	// Close the old store to free its memory. Closing writes only to the pre-crash file system, not
	// to the clone.
	old.Close()
}

func (r *replica) apply(entry *raft.Log) any {
	r.t.Helper()
	if err := r.log.StoreLog(entry); err != nil {
		r.t.Fatal(err)
	}
	return r.store.Apply(entry)
}

// snapshot takes a snapshot as Raft does, and truncates the log up to it, keeping the given number
// of trailing entries.
func (r *replica) snapshot(trailing uint64) error {
	r.t.Helper()
	fsmSnapshot, err := r.store.Snapshot()
	if err != nil {
		return err
	}
	at := r.store.Position()
	k, err := r.snaps.Create(1, at.Index, at.Term, raft.Configuration{}, 1, nil)
	if err != nil {
		return err
	}
	if err := fsmSnapshot.Persist(k); err != nil {
		k.Cancel()
		return err
	}
	if err := k.Close(); err != nil {
		return err
	}
	if first, _ := r.log.FirstIndex(); at.Index > trailing && first <= at.Index-trailing {
		return r.log.DeleteRange(first, at.Index-trailing)
	}
	return nil
}

// send sends the newest snapshot of r to another replica, as Raft does with InstallSnapshot.
func (r *replica) send(to *replica) error {
	list, err := r.snaps.List()
	if err != nil || len(list) == 0 {
		return err
	}
	meta, from, err := r.snaps.Open(list[0].ID)
	if err != nil {
		return err
	}
	defer from.Close()
	k, err := to.snaps.Create(1, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	if err != nil {
		return err
	}
	n, err := io.Copy(k, from)
	if err != nil || n != meta.Size {
		k.Cancel()
		return fmt.Errorf("copied %d of %d: %w", n, meta.Size, err)
	}
	return k.Close()
}

func seed(t *testing.T) uint64 {
	t.Helper()
	seed := uint64(time.Now().UnixNano())
	if s := os.Getenv("HIZO_SEED"); s != "" {
		n, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		seed = n
	}
	t.Logf("HIZO_SEED=%d repeats this run", seed)
	return seed
}

// Two replicas apply thousands of random commands, and one of them crashes and restarts at random
// points. They must stay identical, byte for byte, and so must a third replica that only receives
// snapshots.
func TestCrashedReplicaEqualsOther(t *testing.T) {
	entries := 1500
	if testing.Short() {
		entries = 300
	}
	seed := seed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	steady, crashing := newReplica(t), newReplica(t)
	random := fsmtest.NewRandom(seed, steady.store)
	outcomes := map[fsm.Code]int{}
	for i := range entries {
		e := random.Entry()
		if rng.IntN(50) == 0 {
			random.Term++
		}
		if rng.IntN(20) == 0 {
			random.Index++ // skip an index for a new leader's no-op, which the state machine never sees
			gap := &raft.Log{Index: random.Index, Term: max(random.Term, 1), Type: raft.LogNoop}
			if err := crashing.log.StoreLog(gap); err != nil {
				t.Fatal(err)
			}
		}
		entry := random.Log(e)
		results, _ := steady.store.Apply(entry).([]fsm.Result)
		crashing.apply(entry)
		if len(results) != len(e.Records) {
			t.Fatalf("entry %d: %d results of %d records", i, len(results), len(e.Records))
		}
		for _, result := range results {
			outcomes[result.Code]++
		}
		switch n := rng.IntN(100); {
		case n < 5:
			crashing.crash(rng, []int{0, 30, 100}[rng.IntN(3)])
		case n < 7:
			if err := crashing.snapshot(uint64(rng.IntN(20))); err != nil {
				t.Fatal(err)
			}
		case n < 8:
			fsmtest.Check(t, steady.store, crashing.store)
		}
		if t.Failed() {
			t.Fatalf("after entry %d", i)
		}
	}
	if err := crashing.snapshot(0); err != nil {
		t.Fatal(err)
	}
	third := newReplica(t)
	if err := crashing.send(third); err != nil {
		t.Fatal(err)
	}
	third.crash(rng, 0) // crash between receiving and restoring the snapshot
	fsmtest.Check(t, steady.store, crashing.store, third.store)
	if third.store.Position().Index != steady.store.Position().Index {
		t.Errorf("the third is at %+v, the others at %+v", third.store.Position(), steady.store.Position())
	}
	t.Logf("outcomes %v, %d leaves", outcomes, steady.store.AuditSize())
}

// The random command generator must cover everything within a few seeds: every kind of command must
// succeed at least once, and every result code must occur. A case that needs more seeds is too rare
// for random testing to be useful.
func TestRandomReachesEverything_Slow(t *testing.T) {
	outcomes, kinds := map[fsm.Code]int{}, map[uint16]int{}
	missing := func() (list []string) {
		for _, kind := range fsm.Kinds() {
			if kinds[kind.Number] == 0 {
				list = append(list, fmt.Sprintf("success of kind %d", kind.Number))
			}
		}
		for code := fsm.CodeOK; code <= fsm.CodeDenied; code++ {
			// Do not require CodeKeyExhausted or CodeLimit. For example, exhausting a key would
			// take 2^31 puts.
			if outcomes[code] == 0 && code != fsm.CodeKeyExhausted && code != fsm.CodeLimit {
				list = append(list, fmt.Sprintf("code %d", code))
			}
		}
		return list
	}
	for seed := uint64(2); seed < 7 && len(missing()) > 0; seed++ {
		r := newReplica(t)
		random := fsmtest.NewRandom(seed, r.store)
		for range 4000 {
			e := random.Entry()
			results, _ := r.store.Apply(random.Log(e)).([]fsm.Result)
			for j, result := range results {
				outcomes[result.Code]++
				if c, err := fsm.DecodeCommand(e.Records[j]); err == nil && result.Code == fsm.CodeOK &&
					!result.Duplicate {
					kinds[c.Kind().Number]++
				}
			}
		}
	}
	if list := missing(); len(list) > 0 {
		t.Errorf("never reached: %v", list)
	}
	t.Logf("outcomes %v, successes by kind %v", outcomes, kinds)
}
