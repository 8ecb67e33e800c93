package chaos

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
)

// TestDamage_Slow corrupts the files on one node's disk, one at a time. The node must name the file
// and refuse to serve, while the other two keep working. It must recover once the file is restored,
// or by the steps that its error message gives.
func TestDamage_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3, snapshotsSoon)
	l.putKept()
	l.fillUntilSnapshot()
	l.must("the value", "secret", "put", "ml/marker-in-the-log", "f=-")
	_, others := l.leader()
	if others[0].name == "n1" { // the first node has never joined, so it has no join token
		slices.Reverse(others)
	}
	n := others[0]
	l.await(n.name+" has the marker in its log", func() error {
		return within(read(t, n.path("data", "raft.journal"))+read(t, n.path("data", "raft.db")), "marker-in-the-log")
	})
	n.end(syscall.SIGTERM)

	log := func() string { return n.path("data", "raft.db") }
	journal := func() string { return n.path("data", "raft.journal") }
	state := strings.TrimSpace(read(t, n.path("data", "state", "CURRENT")))
	// These functions look up the file on every call, because a restart may write new SSTables.
	table := func() string { return n.newest("data", "state", state, "*.sst") }
	manifest := func() string { return n.newest("data", "state", state, "MANIFEST-*") }
	snapshot := n.snapshots()[0]
	meta := func() string { return filepath.Join(snapshot, "meta") }
	// Old pages of the file hold stale copies of the data. Corrupt every copy, so that the live one
	// is included.
	marker := func(data []byte) []byte {
		return bytes.ReplaceAll(data, []byte("marker-in-the-log"), []byte("market-in-the-log"))
	}
	middle := func(data []byte) []byte { data[len(data)/2] ^= 1; return data }
	half := func(data []byte) []byte { return data[:len(data)/2] }
	for _, c := range []struct {
		name   string
		file   func() string
		damage func([]byte) []byte
		parts  []string
	}{
		{"bit of a log entry", log, marker, []string{"raft.db", "checksum"}},
		{"log cut in half", log, half, []string{"raft.db"}},
		{"journal cut in half", journal, half, []string{"raft.journal", "damaged"}},
		{"journal of another node", journal, func([]byte) []byte {
			return []byte(read(t, others[1].path("data", "raft.journal")))
		}, []string{"raft.journal", "label"}},
		{"log empty", log, func([]byte) []byte { return nil }, []string{"log"}},
		{"state's newest table cut in half", table, half, []string{"state"}},
		{"state's manifest cut in half", manifest, half, []string{"state"}},
		{"bit of a snapshot's description", meta, middle, []string{
			snapshot, "damaged", "restore this node from its peers",
		}},
		{"snapshot's description cut in half", meta, half, []string{snapshot, "damaged"}},
	} {
		l.sub(c.name, func(l *testbed) {
			file := c.file()
			whole := []byte(read(l.t, file))
			write(l.t, file, string(c.damage(bytes.Clone(whole))), 0o600)
			defer func() { write(l.t, file, string(whole), 0o600) }()
			n.failsToStart(c.parts...)
			l.must("meanwhile", "secret", "put", "ml/meanwhile", "f=-")
		})
	}
	// corrupt all sstables, because the node might not read any particular one at startup
	l.sub("bits of all the state's tables", func(l *testbed) {
		tables, err := filepath.Glob(n.path("data", "state", state, "*.sst"))
		if err != nil || len(tables) == 0 {
			l.t.Fatal(tables, err)
		}
		for _, file := range tables {
			whole := read(l.t, file)
			b := []byte(whole)
			for i := 100; i < len(b); i += 1000 {
				b[i] ^= 1
			}
			write(l.t, file, string(b), 0o600)
			defer func() { write(l.t, file, whole, 0o600) }()
		}
		n.failsToStart("state", ".sst")
	})
	n.start()
	l.awaitUnsealed(n)

	l.sub("no state", func(l *testbed) { // the node rebuilds its state from the snapshot and the log
		n.end(syscall.SIGKILL)
		remove(l.t, n.path("data", "state"))
		n.start()
		l.awaitUnsealed(n)
	})
	l.sub("share unreadable", func(l *testbed) { // the other two nodes unseal this node
		n.end(syscall.SIGKILL)
		share := n.newest("data", "shares", "*")
		write(l.t, share, string(middle([]byte(read(l.t, share)))), 0o600)
		n.start()
		l.awaitUnsealed(n)
		if err := within(n.log(), "no share of its own"); err != nil {
			l.t.Error(err)
		}
	})
	l.sub("everything gone", func(l *testbed) {
		n.end(syscall.SIGKILL)
		entries, err := os.ReadDir(n.path("data"))
		if err != nil {
			l.t.Fatal(err)
		}
		for _, entry := range entries {
			if !strings.HasPrefix(entry.Name(), "software-seal.") { // keep the software seal, which stands in for the HSM
				remove(l.t, n.path("data", entry.Name()))
			}
		}
		// The node tries to join again with its original join token, although its key still belongs
		// to a cluster member. It explains the rejection, and waits for another token.
		before := len(n.log())
		n.start()
		l.await(n.name+" explains the rejection", func() error {
			said := n.log()[before:]
			return errors.Join(within(said, "was a voter"), within(said, "hizo cluster remove "+n.name))
		})
		n.end(syscall.SIGTERM)
		l.rejected(l.hizo("", "cluster", "join-token", "--node", n.name, "--fingerprint", n.identity()), 2,
			"is a member", "hizo cluster remove "+n.name)
		l.must("", "cluster", "remove", "--yes", n.name)
		n.giveToken(l.joinToken(n.name, n.identity()))
		n.start()
		l.await(n.name+" has joined", func() error { return within(l.must("", "cluster", "members"), n.name+" ") })
		l.must("", "cluster", "approve", n.name)
		l.awaitUnsealed(n)
		l.await(n.name+" is a voter with a share", func() error {
			members, err := l.Cluster().Members(l.ctx(), &hizov1.MembersRequest{})
			if err != nil {
				return err
			}
			for _, m := range members.GetMembers() {
				if m.GetId() == n.name && m.GetVoter() && m.GetHoldsShare() {
					return nil
				}
			}
			return fmt.Errorf("%v", members)
		})
	})
	l.await("three members vouch for the log", func() error {
		return within(l.must("", "audit", "verify"), "3 members")
	})
	// Check that the repaired node counts toward quorum again. Kill another node, so that the
	// remaining node needs the repaired one for a majority.
	leader, _ := l.leader()
	if leader == n {
		leader = others[1]
	}
	leader.end(syscall.SIGKILL)
	for _, path := range []string{"ml/kept", "ml/marker-in-the-log"} {
		if got := l.must("", "secret", "get", path, "--field", "f"); got != "the value" {
			t.Errorf("%s is %q", path, got)
		}
	}
	l.must("", "audit", "verify")
}

// snapshotsSoon configures the node to take a snapshot after 1 MiB of Raft log.
func snapshotsSoon(n *node) { n.configure("raft: {}", "raft: {snapshot_mib: 1}") }

// configure replaces a string in the node's configuration file.
func (n *node) configure(from, to string) {
	n.testbed.t.Helper()
	old := read(n.testbed.t, n.path("config.yaml"))
	changed := strings.Replace(old, from, to, 1)
	if changed == old {
		n.testbed.t.Fatalf("no %q in\n%s", from, old)
	}
	write(n.testbed.t, n.path("config.yaml"), changed, 0o600)
}

// fillUntilSnapshot writes until every node has taken a snapshot.
func (l *testbed) fillUntilSnapshot() {
	l.t.Helper()
	value := bytes.Repeat([]byte("0123456789abcdef"), maxValue/16-1)
	for range 3 {
		_, err := l.Secrets().Put(l.ctx(), &hizov1.PutRequest{
			Vault: "ml", Path: "fill", Fields: map[string][]byte{"f": value},
		})
		if err != nil {
			l.t.Fatalf("%v\n%s", err, l.logs())
		}
	}
	l.await("every node has a snapshot", func() error {
		for _, n := range l.nodes {
			if len(n.snapshots()) == 0 {
				return fmt.Errorf("%s has none", n.name)
			}
		}
		return nil
	})
}

func (n *node) snapshots() []string {
	n.testbed.t.Helper()
	found, err := filepath.Glob(n.path("data", "snapshots", "*"))
	if err != nil {
		n.testbed.t.Fatal(err)
	}
	return slices.DeleteFunc(found, func(s string) bool { return strings.HasSuffix(s, ".tmp") })
}

// newest returns the matching file whose name sorts last.
func (n *node) newest(pattern ...string) string {
	n.testbed.t.Helper()
	found, err := filepath.Glob(n.path(pattern...))
	if err != nil || len(found) == 0 {
		n.testbed.t.Fatalf("%v of %s: %v, %v", pattern, n.name, found, err)
	}
	return slices.Max(found)
}

func remove(t *testing.T, path string) {
	t.Helper()
	if err := os.RemoveAll(path); err != nil {
		t.Fatal(err)
	}
}

// TestDamagedExport_Slow changes single bytes throughout an export, and truncates it. Verification
// must fail and give the position.
func TestDamagedExport_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 1)
	l.must("", "vault", "create", "ml")
	l.must("the value", "secret", "put", "ml/a", "f=-")
	file := filepath.Join(t.TempDir(), "export")
	l.must("", "audit", "export", "-o", file)
	if r := l.hizoWith(nil, "", "audit", "verify", "--trust", l.path("trust"), file); r.code != 0 {
		t.Fatalf("the export as it is: %s", r.err)
	}
	whole := read(t, file)
	damaged := map[string]string{
		"cut in half": whole[:len(whole)/2], "empty": "",
		"cut after a line": whole[:strings.LastIndex(strings.TrimSpace(whole), "\n")+1],
	}
	for i := range 24 {
		at := i * (len(whole) - 1) / 24
		b := []byte(whole)
		b[at] ^= 1
		damaged[fmt.Sprintf("byte %d of %d", at, len(b))] = string(b)
	}
	for name, text := range damaged {
		write(t, file, text, 0o600)
		r := l.hizoWith(nil, "", "audit", "verify", "--trust", l.path("trust"), file)
		if r.code != 1 || !strings.HasPrefix(r.err, "hizo: ") {
			t.Errorf("%s: exit code %d: %s%s", name, r.code, r.out, r.err)
		}
	}
}
