// Package sizing measures the disk space and memory that a node needs for a given number of secrets
// and audit records.
//
// It starts no cluster. It generates the records that a cluster would commit, including encrypted
// values, and applies them directly to one state machine. The Raft log is not measured, because its
// size is bounded (docs/concepts/scaling.md).
package sizing

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
	"github.com/hizo/hizo/fsm/snapshot"
)

type options struct {
	dir, out, before string
	secrets, records int
}

// Run runs the scenario with these command-line arguments.
func Run(ctx context.Context, args []string) error {
	var o options
	flags := flag.NewFlagSet("bench sizing", flag.ExitOnError)
	flags.StringVar(&o.dir, "dir", "build/sizing", "working directory; deleted before and after")
	flags.StringVar(&o.out, "out", "", "also write the table to this file, as Markdown")
	flags.IntVar(&o.secrets, "secrets", 1_000_000, "number of secrets, with one version each")
	flags.IntVar(&o.records, "records", 10_000_000, "number of audit records")
	flags.StringVar(&o.before, "before", "", "path of this program as built from another commit, to compare with")
	_ = flags.Parse(args)
	return measure(ctx, o)
}

// bench holds the state machine of one node, and generates the commands for it.
type bench struct {
	fsmtest.Builder
	options
	store   *fsm.Store
	snaps   *snapshot.Store
	ring    *keyring.Keyring
	cluster [16]byte
	rng     *mathrand.Rand
	entry   []fsm.Command
	spent   time.Duration // total time spent in Apply
	disk    int64         // disk usage at the previous table row, in bytes
	out     io.Writer
}

// The simulated cluster commits one Raft entry of perEntry records every `pace` milliseconds, which
// is 3,200 records per second. At this rate, no stored request ID expires during the run, just as
// in a busy cluster.
const (
	perEntry = 64
	pace     = 20
)

func measure(ctx context.Context, o options) (err error) {
	if err := errors.Join(os.RemoveAll(o.dir), os.MkdirAll(o.dir, 0o700)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(o.dir)) }()
	w := &bench{options: o, rng: mathrand.New(mathrand.NewPCG(1, 2)), out: os.Stdout}
	if o.out != "" {
		f, err := os.Create(o.out)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		w.out = io.MultiWriter(os.Stdout, f)
	}
	if err := w.begin(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.store.Close()) }()
	fmt.Fprintf(w.out, "%d CPUs, %s, %s\n\n", runtime.NumCPU(), runtime.Version(),
		time.Now().UTC().Format("2006-01-02"))
	fmt.Fprintln(w.out,
		"| state | on disk | memory, running | memory, after a restart | restart | snapshot | a record applies in | a secret is found in (p50, p99) |")
	fmt.Fprintln(w.out, "|---|---:|---:|---:|---:|---:|---:|---:|")
	if err := w.row("empty"); err != nil {
		return err
	}
	if err := w.fill(ctx, o.secrets, w.put); err != nil {
		return err
	}
	if err := w.row(fmt.Sprintf("%s secrets, as many audit records", grouped(o.secrets))); err != nil {
		return err
	}
	small := w.disk
	if err := w.fill(ctx, o.records-o.secrets, w.read); err != nil {
		return err
	}
	if err := w.row(fmt.Sprintf("%s secrets, %s audit records", grouped(o.secrets), grouped(o.records))); err != nil {
		return err
	}
	cpu, err := testbed.CPUTime(os.Getpid())
	if err := errors.Join(err, w.printRecordSize(), w.printSearchTimes()); err != nil || o.before == "" ||
		o.records <= o.secrets {
		return err
	}
	return w.compare(w.disk-small, cpu)
}

func (w *bench) open() (err error) {
	if w.store, err = fsm.Open(fsm.Options{Dir: filepath.Join(w.dir, "state")}); err != nil {
		return err
	}
	w.snaps, err = w.store.OpenSnapshots(snapshot.Options{Dir: filepath.Join(w.dir, "snapshots"), Keep: 1})
	return err
}

func (w *bench) begin() error {
	if err := w.open(); err != nil {
		return err
	}
	genesis := w.Genesis()
	w.cluster = genesis.Body.(*fsm.Genesis).Cluster.ID
	var wrapped []keyring.WrappedKey
	var err error
	w.ring, err = keyring.Open(keyring.NewRoot(), 1, w.cluster, func(p string, g uint32) (keyring.WrappedKey, error) {
		return keyring.Static(wrapped...)(p, g)
	})
	if err != nil {
		return err
	}
	w.add(genesis)
	w.add(w.Enroll("alice", "t"))
	purposes := []string{keyring.Audit}
	for i := range vaults {
		w.add(w.Vault(vault(i)))
		purposes = append(purposes, keyring.Vault(vault(i)))
	}
	for _, p := range purposes {
		key, err := w.ring.Generate(p, 1)
		if err != nil {
			return err
		}
		wrapped = append(wrapped, key)
	}
	return w.flush()
}

const vaults = 20

func vault(i int) string { return fmt.Sprintf("team-%d", i%vaults) }

func path(i int) string { return fmt.Sprintf("models/%04d/training/%07d", i%1000, i) }

func (w *bench) put(i int) (fsm.Command, error) {
	v, p := vault(i), path(i)
	var password [24]byte
	rand.Read(password[:])
	sealed, err := envelope.SealValue(w.ring, envelope.Bind{
		Cluster: w.cluster, Vault: v, Path: p, Version: 1,
	}, 1, map[string]secret.Bytes{
		"username": secret.Copy([]byte("training-" + strconv.Itoa(i))), "password": secret.Copy(password[:]),
		"host": secret.Copy([]byte("db-7.internal.example.org")),
	})
	if err != nil {
		return fsm.Command{}, err
	}
	c := w.Command("user/alice", "put", v+"/"+p, &fsm.SecretPut{
		Vault: v, Path: p, Version: 1, CAS: -1, Data: fsm.EncryptedValue(sealed),
	})
	c.Audits[0].Generation = 1
	c.Audits[0].Private, err = w.sealed()
	return c, err
}

func (w *bench) read(int) (fsm.Command, error) {
	i := w.rng.IntN(w.secrets)
	c := w.Read(fmt.Sprintf("workload/ml/train-%d", i%500), fsm.Ref{Vault: vault(i), Path: path(i)})
	var err error
	c.Audits[0].Private, err = w.sealed()
	return c, err
}

// sealed returns 64 dummy bytes, encrypted for an audit record. They stand in for the record's
// confidential fields: client address, reason, request ID and claims.
func (w *bench) sealed() ([]byte, error) {
	return envelope.SealAudit(w.ring, 1, []byte("bind"), make([]byte, 64))
}

func (w *bench) fill(ctx context.Context, n int, command func(int) (fsm.Command, error)) error {
	w.spent = 0
	for i := range n {
		c, err := command(i)
		if err != nil {
			return err
		}
		w.add(c)
		if len(w.entry) == perEntry {
			if err := errors.Join(w.flush(), ctx.Err()); err != nil {
				return err
			}
		}
	}
	err := w.flush()
	w.spent /= time.Duration(max(n, 1))
	return err
}

func (w *bench) add(c fsm.Command) { w.entry = append(w.entry, c) }

// flush applies the collected records as one entry.
func (w *bench) flush() error {
	if len(w.entry) == 0 {
		return nil
	}
	w.Time = w.Now() + pace
	log := w.Entry(w.entry...)
	w.entry = w.entry[:0]
	begun := time.Now()
	results := w.store.Apply(log).([]fsm.Result)
	w.spent += time.Since(begun)
	for i, r := range results {
		if r.Code != fsm.CodeOK {
			return fmt.Errorf("record %d of entry %d: %v", i, log.Index, r.Code)
		}
	}
	return nil
}

// row measures the node and prints a row of the table.
func (w *bench) row(what string) error {
	running, err := memory()
	if err != nil {
		return err
	}
	took, err := w.snapshot()
	if err != nil {
		return err
	}
	if err := w.store.Close(); err != nil {
		return err
	}
	// Delete the snapshots before measuring the state directory, because they share files with it.
	if err := os.RemoveAll(filepath.Join(w.dir, "snapshots")); err != nil {
		return err
	}
	w.disk, err = size(filepath.Join(w.dir, "state"))
	if err != nil {
		return err
	}
	begun := time.Now()
	if err := w.open(); err != nil {
		return err
	}
	restart := time.Since(begun)
	after, err := memory()
	if err != nil {
		return err
	}
	p50, p99 := w.timeLookups()
	fmt.Fprintf(w.out, "| %s | %s | %s | %s | %v | %v | %v | %v, %v |\n", what, mib(w.disk), mib(running), mib(after),
		restart.Round(time.Millisecond), took.Round(time.Millisecond), w.spent.Round(100*time.Nanosecond),
		p50.Round(100*time.Nanosecond), p99.Round(100*time.Nanosecond))
	return nil
}

func (w *bench) snapshot() (time.Duration, error) {
	begun := time.Now()
	point, err := w.store.Snapshot()
	if err != nil {
		return 0, err
	}
	defer point.Release()
	sink, err := w.snaps.Create(1, w.Index, w.Term, raft.Configuration{}, 1, nil)
	if err != nil {
		return 0, err
	}
	if err := point.Persist(sink); err != nil {
		return 0, err
	}
	return time.Since(begun), nil
}

// timeLookups measures reads of random secrets, most of which miss the cache.
func (w *bench) timeLookups() (p50, p99 time.Duration) {
	took := make([]time.Duration, 10_000)
	for n := range took {
		i := w.rng.IntN(max(w.secrets, 1))
		begun := time.Now()
		w.store.VersionData(vault(i), path(i), 1)
		took[n] = time.Since(begun)
	}
	return harness.Quantile(took, 0.5), harness.Quantile(took, 0.99)
}

// memory returns the memory of this process after a garbage collection (proc(5), VmRSS).
func memory() (int64, error) {
	runtime.GC()
	debug.FreeOSMemory()
	kib, err := testbed.ProcValue(os.Getpid(), "status", "VmRSS")
	return kib << 10, err
}

func size(dir string) (total int64, err error) {
	err = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			total += info.Size()
		}
		return err
	})
	return total, err
}

func mib(n int64) string { return fmt.Sprintf("%s MiB", grouped(int((n+1<<19)>>20))) }

// grouped formats n with thousands separators, as in 1,000,000.
func grouped(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
