package sizing

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// printRecordSize prints the size of an audit record, broken down by key prefix.
func (w *bench) printRecordSize() error {
	sizes := map[string]int{}
	err := w.store.Replicated(func(key, value []byte) error {
		prefix, _, _ := bytes.Cut(key, []byte("/"))
		sizes[string(prefix)] += len(key) + len(value)
		return nil
	})
	if err != nil {
		return err
	}
	fmt.Fprint(w.out, "\n| keys and values | bytes for each record |\n|---|---:|\n")
	for _, part := range [][2]string{
		{"leaf", "records outside of blocks"},
		{"leafprivate", "blocks: encrypted parts"},
		{"leafpack", "blocks: everything else"},
		{"hash", "tree"},
		{"leafindex", "index"},
	} {
		fmt.Fprintf(w.out, "| %s | %.1f |\n", part[1], float64(sizes[part[0]])/float64(w.store.AuditSize()))
	}
	read, err := w.read(0)
	checkpoint := &fsm.Checkpoint{Origin: strings.Repeat("o", 40), Size: 1 << 30, Root: make([]byte, 32), Time: w.Now()}
	checkpoint.Signatures = slices.Repeat([]fsm.Signature{{Node: "node1", Signature: make([]byte, 71)}}, 3)
	fmt.Fprintf(w.out,
		"\nAn encrypted part has %d bytes, a read in Raft's log %d, and a checkpoint with three P-256 signatures %d.\n",
		len(read.Audits[0].Private), len(fsm.EncodeCommand(read)), len(fsm.EncodeBody(checkpoint)))
	return err
}

// printSearchTimes prints how long the store takes to find the newest 100 matches of each query in
// the whole log.
func (w *bench) printSearchTimes() error {
	fmt.Fprint(w.out, "\n| search | rows | median of 5 |\n|---|---:|---:|\n")
	for _, s := range []struct {
		name string
		fsm.AuditQuery
	}{
		{"a workload", fsm.AuditQuery{Principals: []string{"workload/ml/train-7"}}},
		{"a secret that is seldom read", fsm.AuditQuery{
			Resources: []string{vault(7) + "/" + path(7)}, Actions: []string{"reveal", "inject"},
		}},
		{"a user with only the oldest records", fsm.AuditQuery{Principals: []string{"user/alice"}}},
		{"a name that is absent", fsm.AuditQuery{Resources: []string{"team-7/absent"}}},
		{"two frequent names that never meet", fsm.AuditQuery{
			Principals: []string{"workload/ml/train-7"}, Resources: []string{"team-8/"},
		}},
		{"denials, without a name", fsm.AuditQuery{
			Where: func(r fsm.AuditRecord) bool { return r.Decision != fsm.Allowed },
		}},
	} {
		var took [5]time.Duration
		var rows int
		for i := range took {
			begun := time.Now()
			spans, err := w.store.AuditSpans(fsmtest.Start, 0)
			if err != nil {
				return err
			}
			rows = 0
			for _, err := range w.store.AuditFind(context.Background(), spans[0], s.AuditQuery) {
				if err != nil {
					return err
				}
				if rows++; rows == 100 {
					break
				}
			}
			took[i] = time.Since(begun)
		}
		fmt.Fprintf(w.out, "| %s | %d | %v |\n", s.name, rows, harness.Quantile(took[:], 0.5).Round(time.Millisecond))
	}
	return nil
}

// compare runs this scenario with a benchmark binary built from another commit, and prints the
// results of both builds.
func (w *bench) compare(grown int64, cpu time.Duration) error {
	cmd := exec.Command(w.before, "sizing", "-dir", w.dir+"/before", "-secrets", strconv.Itoa(w.secrets), "-records",
		strconv.Itoa(w.records))
	cmd.Stderr = os.Stderr
	table, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: %w", w.before, err)
	}
	fmt.Fprintf(w.out, "\nBefore: %s", table)
	rows := regexp.MustCompile(`audit records \| (\d+) MiB`).FindAllStringSubmatch(strings.ReplaceAll(string(table),
		",", ""), -1)
	if len(rows) != 2 {
		return fmt.Errorf("%s printed an unknown table", w.before)
	}
	small, _ := strconv.ParseInt(rows[0][1], 10, 64)
	large, _ := strconv.ParseInt(rows[1][1], 10, 64)
	reads := float64(w.records - w.secrets)
	before, now := float64((large-small)<<20)/reads, float64(grown)/reads
	used := (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()
	fmt.Fprint(w.out, "\n| | before | now | ratio |\n|---|---:|---:|---:|\n")
	fmt.Fprintf(w.out, "| a million reads on disk | %.0f MB | %.0f MB | %.2f |\n", before, now, now/before)
	fmt.Fprintf(w.out, "| CPU time for the first table | %.1f s | %.1f s | %.2f |\n", used, cpu.Seconds(),
		cpu.Seconds()/used)
	return nil
}
