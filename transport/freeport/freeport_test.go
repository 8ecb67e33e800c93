//go:build unix

package freeport

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
)

// These tests do not probe the range, because a probe briefly binds a port that another test may
// have been given.
func allFree(int) bool { return true }

func TestCallersNeverShareAPort(t *testing.T) {
	counter := filepath.Join(t.TempDir(), "counter")
	var owners sync.Map
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			for range 100 {
				ports, err := rangeFrom(counter, 16, allFree)
				if err != nil {
					t.Error(err)
				}
				for _, p := range ports {
					if _, taken := owners.LoadOrStore(p, true); taken {
						t.Errorf("port %d was chosen twice", p)
						return
					}
				}
			}
		})
	}
	all.Wait()
}

func TestRangeSkipsBusyPortsAndWraps(t *testing.T) {
	counter := filepath.Join(t.TempDir(), "counter")
	if err := os.WriteFile(counter, []byte("31998\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	ports, err := rangeFrom(counter, 3, func(p int) bool { return p != 10001 })
	if !slices.Equal(ports, []int{10002, 10003, 10004}) {
		t.Errorf("got %v, %v", ports, err)
	}
	if ports, err := rangeFrom(counter, 1, func(int) bool { return false }); err == nil {
		t.Errorf("got %v, although all ports are busy", ports)
	}
}

func TestCounterIsNotWrittenThroughALink(t *testing.T) {
	for _, link := range []func(string, string) error{os.Symlink, os.Link} {
		other := filepath.Join(t.TempDir(), "other")
		if err := os.WriteFile(other, []byte("kept"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := link(other, other+".link"); err != nil {
			t.Fatal(err)
		}
		if _, err := rangeFrom(other+".link", 1, allFree); err != nil {
			t.Error(err)
		}
		if data, _ := os.ReadFile(other); string(data) != "kept" {
			t.Errorf("the linked file now holds %q", data)
		}
	}
}

func TestIsFree(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	if IsFree(tcp.Addr().(*net.TCPAddr).Port) || IsFree(udp.LocalAddr().(*net.UDPAddr).Port) {
		t.Error("a port with a listener was reported as free")
	}
}
