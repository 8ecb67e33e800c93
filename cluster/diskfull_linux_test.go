package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/fsm"
)

const inNamespace = "HIZO_TEST_DISK_NAMESPACE"

// TestDiskFull_Slow fills real file systems, one per node. It runs in a child process that is
// allowed to mount them.
func TestDiskFull_Slow(t *testing.T) {
	t.Parallel()
	if os.Getenv(inNamespace) != "" {
		testDiskFull(t)
		return
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "-test.run=^TestDiskFull_Slow$", "-test.v", "-test.timeout=5m")
	cmd.Env = append(os.Environ(), inNamespace+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWNS | syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	out, err := cmd.CombinedOutput()
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.ENOSPC) ||
		strings.Contains(string(out), "--- SKIP") {
		t.Skipf("no file systems can be mounted here: %v", err)
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// small is the mount option for the size of a node's file system.
const small = "size=72m"

func testDiskFull(t *testing.T) {
	mounted := map[string]string{}
	_ = t.TempDir() // call TempDir first, so that its cleanup runs after the unmounts below
	t.Cleanup(func() {
		for _, data := range mounted {
			_ = syscall.Unmount(data, syscall.MNT_DETACH)
		}
	})
	c := clustertest.Start(t, clustertest.Options{
		DiskReserve: 16 << 20, CheckpointEvery: time.Hour, SnapshotBytes: 8 << 20,
		OpenSeal: func(t testing.TB, dir, id string) seal.Seal {
			if mounted[id] == "" {
				data := filepath.Join(dir, "data")
				if err := os.MkdirAll(data, 0o700); err != nil {
					t.Fatal(err)
				}
				if err := syscall.Mount("tmpfs", data, "tmpfs", 0, small); err != nil {
					t.Skipf("mount: %v", err)
				}
				mounted[id] = data
			}
			s, err := software.Open(filepath.Join(dir, "seal"))
			if err != nil {
				t.Fatal(err)
			}
			return s
		},
	})
	w := &diskWriter{c: c, acked: map[string]bool{}, wrote: make(chan struct{}, 1)}
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { w.run(ctx) })
	defer wg.Wait()
	defer stop()
	w.progress(t, 20)

	fill := func(n *clustertest.Node, leave int64) (empty func()) {
		path := filepath.Join(mounted[n.ID], "somebody-elses")
		f, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		block, fs := make([]byte, 256<<10), syscall.Statfs_t{}
		for err == nil && syscall.Statfs(path, &fs) == nil && int64(fs.Bavail)*fs.Bsize >= leave {
			_, err = f.Write(block)
		}
		if (leave == 0 || err != nil) && !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		return func() {
			if err := os.Remove(path); err != nil {
				t.Fatal(err)
			}
		}
	}

	// When the leader's disk fills up, another node takes over and writes continue.
	first := c.Leader()
	empty := []func(){fill(first, 0)}
	c.Await("another node leads", func() bool { return !first.IsLeader() && c.Leader() != first })
	if s := first.Status().Disk; !s.Low {
		t.Errorf("a full disk is not called low: %+v", s)
	}
	w.progress(t, 50)

	// When only the leader has space, it keeps its followers' reserve for the commands that can use
	// it. This comes before the large records, whose compaction would use up that reserve.
	leader := c.Leader()
	for _, n := range c.Nodes {
		if n == first || n == leader {
			continue
		}
		free := fill(n, 1<<20)
		c.Await("a leader with space rejects records", func() bool { return n.Status().Disk.Low && w.rejected() })
		if _, err := leader.Term().Propose(t.Context(), &fsm.Tick{}); err != nil || leader.Status().Disk.Low {
			t.Errorf("a command that can use the reserve: %v; the leader's disk: %+v", err, leader.Status().Disk)
		}
		free()
	}
	w.progress(t, 20)

	// The node with the full disk keeps replicating until its disk reserve is used up, and then
	// stops. It acknowledges only what it has stored. Write large records, which use up the reserve
	// quickly (tens of MiB per second on this file system).
	w.size.Store(128 << 10)
	c.Await("the full node stops", func() bool { return first.Status().Disk.Full })
	w.progress(t, 20)
	if first.IsLeader() {
		t.Error("a node whose disk is full leads")
	}
	w.size.Store(100)
	w.progress(t, 2) // the first of these may still be large

	// The next step leaves only 1 MiB free, and a node halts if it cannot write its state to disk.
	// So write the large records to disk first.
	large := c.Leader().Store().Position().Index
	for _, n := range c.Nodes {
		if n != first {
			c.Await(n.ID+" has flushed", func() bool { return n.Store().Position().Index >= large && n.Snapshot() == nil })
		}
	}

	// When all disks are full, writes are rejected with an explicit error.
	for _, n := range c.Nodes {
		if n != first {
			empty = append(empty, fill(n, 1<<20))
		}
	}
	for _, n := range c.Nodes {
		c.Await(n.ID+" has measured its disk", func() bool { return n.Status().Disk.Low })
	}
	c.Await("records are rejected", func() bool { return w.rejected() })
	before := w.count()
	if r, err := c.Leader().Propose(t.Context(), record("full")); !errors.Is(err, cluster.ErrDiskFull) {
		t.Errorf("a record on a full cluster: %+v, %v", r, err)
	}
	if w.count() != before {
		t.Error("records are acknowledged on a full cluster")
	}

	// Free the space on one node at a time.
	for _, e := range empty {
		e()
	}
	w.progress(t, 50)
	for _, n := range c.Nodes {
		c.Await(n.ID+" has room", func() bool { s := n.Status().Disk; return !s.Low && !s.Full })
	}
	stop()
	wg.Wait()
	last := c.Leader().Store().Position().Index
	for _, n := range c.Nodes {
		c.Await(n.ID+" has caught up", func() bool { return n.Store().Position().Index >= last })
		w.check(t, n)
	}
	t.Logf("%d records were acknowledged", w.count())
}

// The leader notices that a follower's disk is paused, although that follower responds to
// heartbeats. Opening a named pipe for writing blocks like a paused disk, until it has a reader.
func TestLeaderProbesTheFollowersDisks(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	replaceable := func() bool { return c.Leader().BlocksFailover() }
	c.Await("the followers could replace the leader", replaceable)
	var pipes []string
	for _, n := range c.Nodes {
		pipe := n.DataPath("probe")
		c.Await("no probe is in progress", func() bool { return syscall.Mkfifo(pipe, 0o600) == nil })
		pipes = append(pipes, pipe)
	}
	if replaceable() {
		t.Error("followers with paused disks could replace the leader")
	}
	for _, pipe := range pipes {
		reader, err := os.OpenFile(pipe, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = reader.Close() })
	}
	c.Await("the followers' disks respond again", replaceable)
}

// diskWriter writes records sequentially, and remembers which were acknowledged.
type diskWriter struct {
	c     *clustertest.Cluster
	size  atomic.Int64
	wrote chan struct{}

	mu    sync.Mutex
	acked map[string]bool
	err   error // error of the last attempt
}

func (w *diskWriter) run(ctx context.Context) {
	for i := 0; ctx.Err() == nil; i++ {
		name := fmt.Sprintf("record-%d", i)
		var leader *clustertest.Node
		for _, n := range w.c.Nodes {
			if n.IsLeader() {
				leader = n
			}
		}
		err := error(&cluster.NotLeaderError{})
		if leader != nil {
			cmd := record("write")
			cmd.Audits[0].Resource, cmd.Audits[0].Private = name, make([]byte, w.size.Load())
			within, cancel := context.WithTimeout(ctx, 5*time.Second)
			var r fsm.Result
			r, err = leader.Propose(within, cmd)
			cancel()
			if err == nil && r.Code != fsm.CodeOK {
				err = fmt.Errorf("code %d", r.Code)
			}
		}
		w.mu.Lock()
		if w.err = err; err == nil {
			w.acked[name] = true
		}
		w.mu.Unlock()
		if err == nil {
			select {
			case w.wrote <- struct{}{}:
			default:
			}
			continue
		}
		select {
		case <-time.After(10 * time.Millisecond): // retry later, when a node with enough space may be the leader
		case <-ctx.Done():
		}
	}
}

func (w *diskWriter) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acked)
}

func (w *diskWriter) rejected() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return errors.Is(w.err, cluster.ErrDiskFull)
}

// progress waits until the given number of additional records has been acknowledged.
func (w *diskWriter) progress(t *testing.T, more int) {
	t.Helper()
	want := w.count() + more
	deadline := time.After(clustertest.Patience)
	for w.count() < want {
		select {
		case <-w.wrote:
		case <-deadline:
			w.mu.Lock()
			defer w.mu.Unlock()
			t.Fatalf("%d of %d records, the last try: %v", len(w.acked), want, w.err)
		}
	}
}

// check verifies that node n has each acknowledged record exactly once.
func (w *diskWriter) check(t *testing.T, n *clustertest.Node) {
	t.Helper()
	seen := map[string]int{}
	for r, err := range n.Store().AuditRecords(0, n.Store().AuditSize()) {
		if err != nil {
			t.Fatalf("%s: %v", n.ID, err)
		}
		seen[r.Resource]++
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for name := range w.acked {
		if seen[name] != 1 {
			t.Errorf("%s has %s %d times", n.ID, name, seen[name])
		}
	}
}
