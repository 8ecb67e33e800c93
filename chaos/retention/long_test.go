package retention_test

import (
	"bufio"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

var records = flag.Int("records", 12_000, "size of the audit log in TestLongLog_Slow")

// A 90-day audit log is searched, archived, pruned to 30 days, verified, restored from a backup and
// searched again. `make bench SCENARIO=audit` runs this test with 10 million records.
func TestLongLog_Slow(t *testing.T) {
	t.Parallel()
	w := start(t, 1)
	began := time.Now()
	took := func(format string, args ...any) {
		t.Logf("%7.1f s  %s", time.Since(began).Seconds(), fmt.Sprintf(format, args...))
		began = time.Now()
	}
	w.fill(*records)
	size := w.store().AuditSize()
	took("wrote %d records over 90 days", size)

	for _, q := range []struct {
		name string
		ask  func() int
	}{
		{"who, a busy secret", func() int { return w.who("ml/busy") }},
		{"who, 120 reads in 90 days", func() int { return w.who("ml/rare") }},
		{"what, a busy user", func() int { return w.what("user/u1") }},
		{"what, 120 reads in 90 days", func() int { return w.what("user/rare") }},
	} {
		var times []time.Duration
		for range 9 {
			at := time.Now()
			if rows := q.ask(); rows != 100 {
				t.Fatalf("%s: %d rows", q.name, rows)
			}
			times = append(times, time.Since(at))
		}
		slices.Sort(times)
		if took("%s: the first 100 rows in %v (median of 9)", q.name,
			times[4].Round(10*time.Microsecond)); times[4] > time.Second {
			t.Errorf("%s takes over a second", q.name)
		}
	}

	w.put("file", true, "", "directory", w.dir)
	w.shipped(w.later(time.Hour))
	var bytes int64
	var old uint64 // records below this sequence number are past the retention period
	const keep = 30*day + 6*time.Hour
	for _, o := range w.objects(0) {
		info, err := os.Stat(filepath.Join(w.dir, o.Name))
		check(t, err)
		bytes += info.Size()
		if w.store().Time()-o.Time > keep.Milliseconds() {
			old = o.To
		}
	}
	took("exported %d objects, %d bytes a record", len(w.objects(0)), bytes/int64(size))

	w.login()
	w.keep(keep)
	w.pruned(old)
	took("read back and pruned %d records", old)

	trust := w.trust()
	archive, err := w.verifyArchive(trust.InitialState())
	if err != nil || archive.First != 0 || archive.Records < size {
		t.Fatalf("the archive has %d records from %d on: %v", archive.Records, archive.First, err)
	}
	w.login()
	_, err = w.verify(archive.State)
	check(t, err)
	took("verified the archive offline, and that the nodes continue it")

	live, err := w.verify(trust.InitialState())
	if err != nil || live.First != old || live.State.Size < size {
		t.Fatalf("verified the records from %d to %d, want from %d on: %v", live.First, live.State.Size, old, err)
	}
	took("verified %d records over the gap", live.Records)
	for _, seq := range []uint64{0, old / 2, old - 1, old} {
		w.prove(seq, live.State)
	}
	took("proved 4 records, 2 of them from the archive")

	found := w.who("ml/rare")
	bytes = w.backUpAndRestore()
	took("made, verified and restored a backup of %d MB", bytes/1e6)
	after, err := w.verify(w.trust().InitialState())
	if err != nil || after.First != old || after.State.Restore == "" {
		t.Fatalf("after the restore %q, verified from %d on: %v", after.State.Restore, after.First, err)
	}
	w.prove(old/2, after.State)
	if again := w.who("ml/rare"); found != 40 || again != 40 {
		t.Errorf("of 40 reads in the last 30 days, who finds %d before the restore and %d after it", found, again)
	}
	took("verified and searched the restored log")
}

// fill writes n audit records through Raft, spread over 90 days. Each is a copy of a real reveal
// record with a different user and secret. Their encrypted parts are random bytes of the real
// length.
func (w *fixture) fill(n int) {
	const batch, writers = 50, 32
	w.Vault("ml")
	w.Put("ml", "busy", "f", "v")
	w.Put("ml", "rare", "f", "v")
	_, err := w.alice.Secrets().Reveal(w.t.Context(), &hizov1.RevealRequest{Vault: "ml", Path: "busy"})
	check(w.t, err)
	var model fsm.AuditRecord
	for r, err := range w.store().AuditRecords(0, w.store().AuditSize()) {
		if check(w.t, err); r.Action == "reveal" {
			model = r
		}
	}
	leader := w.Leader()
	reveal := func(user string, secrets ...string) {
		cmd := fsm.Command{Principal: user}
		for _, name := range secrets {
			private := make([]byte, len(model.Private))
			rand.Read(private)
			cmd.Audits = append(cmd.Audits, fsm.Audit{
				Action: model.Action, Resource: name, Decision: model.Decision, Policies: model.Policies,
				Detail:     model.Detail,
				Generation: model.Generation, Private: private,
			})
		}
		if result, err := leader.Propose(w.t.Context(), cmd); err != nil || result.Code != fsm.CodeOK {
			w.t.Errorf("code %v: %v", result.Code, err)
		}
	}
	periods, users := 3, min(500, n/1000)
	if n > 100_000 {
		periods = 120
	}
	for period := range periods {
		for i := period * 120 / periods; i < (period+1)*120/periods; i++ {
			reveal("user/rare", "ml/rare", fmt.Sprint("ml/db/", i))
		}
		var all sync.WaitGroup
		for writer := range writers {
			all.Go(func() {
				for i := period*n/batch/periods + writer; i < (period+1)*n/batch/periods &&
					!w.t.Failed(); i += writers {
					secrets := []string{"ml/busy"}
					for j := 1; j < batch; j++ {
						secrets = append(secrets, fmt.Sprint("ml/db/", (i*batch+j)*7919%10_007))
					}
					reveal(fmt.Sprint("user/u", i%users), secrets...)
				}
			})
		}
		all.Wait()
		w.later(90 * day / time.Duration(periods))
	}
}

// who searches for the reveals of a secret, and returns the number of results, at most 100.
func (w *fixture) who(secret string) (rows int) {
	for req := (&hizov1.WhoRequest{Resource: secret, Limit: 100}); ; {
		page, err := w.alice.Audit().Who(w.t.Context(), req)
		check(w.t, err)
		for _, r := range page.GetReleases() {
			if r.GetHow() == "reveal" {
				rows++
			}
		}
		if req.Before, req.Continuation = page.GetNextBefore(), page.GetContinuation(); rows >= 100 || req.Before == 0 {
			return min(rows, 100)
		}
	}
}

// what searches for the values that a principal received, and returns the number of results, at
// most 100.
func (w *fixture) what(principal string) int {
	values := map[string]bool{}
	for req := (&hizov1.WhatRequest{Principal: principal, Limit: 100}); ; {
		page, err := w.alice.Audit().What(w.t.Context(), req)
		check(w.t, err)
		for _, v := range page.GetValues() {
			values[v.GetKey()] = true
		}
		if req.Before, req.Continuation = page.GetNextBefore(), page.GetContinuation(); len(values) >= 100 ||
			req.Before == 0 {
			return min(len(values), 100)
		}
	}
}

// backUpAndRestore deletes the data of the only node, and brings it back from a backup. It returns
// the size of the backup.
func (w *fixture) backUpAndRestore() int64 {
	t, n := w.t, w.Leader()
	file, err := os.Create(filepath.Join(t.TempDir(), "backup"))
	check(t, err)
	defer file.Close()
	out := bufio.NewWriter(file)
	made, err := n.Backup(t.Context(), "b1", "test", out)
	check(t, errors.Join(err, out.Flush()))
	report, err := audit.VerifyBackup(io.NewSectionReader(file, 0, 1<<62), w.trust())
	check(t, err)
	var deal shares.Deal
	check(t, deal.UnmarshalBinary(report.Header.Deal))
	seed, err := deal.Combine(w.Shares[:2])
	check(t, err)

	w.Kill(n)
	data := filepath.Join(n.Dir, "data")
	check(t, os.RemoveAll(data))
	seal, err := software.Open(filepath.Join(n.Dir, "seal"))
	check(t, err)
	_, err = recovery.Restore(t.Context(), cluster.Config{
		ID: n.ID, DataDir: data, AdvertisePeer: n.Addr(), AdvertiseClient: w.Addr(n.ID), Seal: seal, Clock: w.clock.Now,
		Development: true,
	}, recovery.RestoreRequest{
		Open:   func() (io.ReadCloser, error) { return os.Open(file.Name()) },
		Digest: report.Digest, Seed: seed, Shares: []int{1, 2},
		Checkpoint: &recovery.Head{Size: report.Header.Records, Root: report.Header.Root, Time: report.Time},
	})
	check(t, errors.Join(err, seal.Close()))
	w.Restart(n)
	for _, share := range w.Shares[:2] {
		text, err := share.Text()
		check(t, err)
		_, err = w.Leader().Keys().SubmitShare(t.Context(), text)
		check(t, err)
	}
	w.login()
	return int64(made.Bytes)
}
