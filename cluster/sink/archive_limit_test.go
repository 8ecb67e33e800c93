package sink

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/fsm"
)

func TestProofsFromArchivesWaitForASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(Config{})
		for range cap(e.proving) {
			e.proving <- struct{}{}
		}
		waits := func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _, err := e.ProveArchived(ctx, 0, 1)
			return errors.Is(err, context.DeadlineExceeded)
		}
		if !waits() {
			t.Error("a proof ran without a slot")
		}
		if <-e.proving; waits() || len(e.proving) != cap(e.proving)-1 {
			t.Error("a proof did not take and release the free slot")
		}
	})
}

// The records for one proof can be in 256 objects, which must share one memory limit.
func TestObjectsOfAProofShareOneLimit(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/o", []byte(`{"type":"leaf","seq":0,"leaf":"AA=="}`), 0o600); err != nil {
		t.Fatal(err)
	}
	a := &archiver{objectStore: directoryStore{directory: directory{dir, "."}}}
	for mib, fits := range map[int]bool{1: true, objectBytes >> 20: false} {
		earlier := slices.Repeat([][]byte{make([]byte, 1<<20)}, mib)
		all, err := a.leavesIn(t.Context(), fsm.ArchiveObject{Name: "o"}, earlier, 0, 1)
		if (err == nil) != fits || fits && len(all) != mib+1 {
			t.Errorf("after %d MiB: %d records, %v", mib, len(all), err)
		}
	}
}
