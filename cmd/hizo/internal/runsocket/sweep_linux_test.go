package runsocket

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestSweepRemovesOnlyTheSocketsOfKilledRuns(t *testing.T) {
	const age = 100 * 24 * time.Hour // spares the sockets of other tests
	for name, c := range map[string]struct {
		killed, old, removed bool
	}{"killed": {true, true, true}, "running": {false, true, false}, "new": {true, false, false}} {
		s, err := Listen()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Remove)
		if err := s.Describe(Cluster{}); err != nil {
			t.Fatal(err)
		}
		if c.killed {
			s.SetUnlinkOnClose(false)
			s.Close()
		}
		if started := time.Now().Add(-2 * age); c.old {
			if err := os.Chtimes(filepath.Join(filepath.Dir(s.Path), clusterFile), started, started); err != nil {
				t.Fatal(err)
			}
		}
		Sweep(age)
		if _, err := os.Stat(s.Path); os.IsNotExist(err) != c.removed {
			t.Errorf("%s: %v", name, err)
		}
	}
}
