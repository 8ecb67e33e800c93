package runsocket

import (
	"net"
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

// As on macOS, the kernel does not name the peer of a net.Pipe.
func TestOwnerOfTheDirectoryStandsInForAnUnknownPeer(t *testing.T) {
	conn, _ := net.Pipe()
	own, other := t.TempDir(), "/"
	if os.Geteuid() == 0 {
		other = t.TempDir()
		if err := os.Chown(other, 65534, -1); err != nil {
			t.Skip(err)
		}
	}
	for dir, want := range map[string]bool{own: true, other: false, own + "/absent": false} {
		if got := servedByUs(conn, filepath.Join(dir, fileName)); got != want {
			t.Errorf("%s: got %t", dir, got)
		}
	}
}
