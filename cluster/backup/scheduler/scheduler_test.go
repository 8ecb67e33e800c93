package scheduler_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/fsm"
)

// fixture is a scheduler with its metrics.
type fixture struct {
	*scheduler.Scheduler
	t       *testing.T
	metrics *prometheus.Registry
}

func (f *fixture) created() uint64 {
	return uint64(clustertest.Metric(f.t, f.metrics, "hizo_backups_total", nil))
}

func (f *fixture) failed() uint64 {
	return uint64(clustertest.Metric(f.t, f.metrics, "hizo_backup_failures_total", nil))
}

func open(t *testing.T, change func(*scheduler.Config)) (*fixture, backup.Dir) {
	t.Helper()
	dir, err := backup.OpenDir(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	metrics := prometheus.NewRegistry()
	cfg := scheduler.Config{Destination: dir, Version: "test", Metrics: metrics}
	if change != nil {
		change(&cfg)
	}
	k, err := scheduler.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return &fixture{k, t, metrics}, dir
}

// The next backup is scheduled relative to the newest one in the replicated state. Old backups are
// deleted, and each deletion is audited.
func TestScheduleAndRetention(t *testing.T) {
	clock := &clustertest.Clock{}
	k, dir := open(t, func(c *scheduler.Config) {
		c.Schedule, c.Keep, c.Clock = schedule.Spec{Every: time.Hour}, 2, clock.Now
	})
	c := clustertest.Start(t, clustertest.Options{
		Nodes: 1, Clock: clock, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{k.RunLeaderTask}
		},
	})
	store := c.Nodes[0].Store()
	for i := range uint64(3) {
		c.Await("a scheduled backup", func() bool { return k.created() == i+1 })
		clock.Advance(2 * time.Minute)
		c.Await("old ones to be dropped", func() bool {
			list, err := k.List(t.Context())
			return err == nil && len(list) <= 2
		})
		if made := k.created(); made != i+1 {
			t.Fatalf("%d were made, the schedule says %d", made, i+1)
		}
		clock.Advance(time.Hour)
	}
	c.Await("the oldest to be dropped", func() bool {
		list, err := dir.List(t.Context())
		return err == nil && len(list) == 2 && dropped(t, store)
	})
}

func dropped(t *testing.T, store *fsm.Store) bool {
	for r, err := range store.AuditRecords(0, store.AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if r.Action == "backup.drop" && strings.HasPrefix(r.Detail, "name=hizo-") {
			return true
		}
	}
	return false
}

// For a disaster recovery drill, the cluster is restored on another machine with the same bucket
// configured. The restored cluster must not delete the production backups, and the production
// cluster must not count the drill's backups toward its retention.
func TestBackupsOfBeforeARestoreStay(t *testing.T) {
	t.Parallel()
	k, dir := open(t, func(c *scheduler.Config) { c.Keep = 1 })
	c := clustertest.Start(t, clustertest.Options{Nodes: 1})
	cl, _ := c.Nodes[0].Store().Cluster()
	other := fmt.Sprintf("hizo-%x-20200101T000000Z-1%s", cl.ID[:4], backup.Suffix)
	f, err := dir.Create(t.Context(), other)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = backup.NewWriter(f, backup.Header{
		Cluster: fmt.Sprintf("%x", cl.ID), Origin: cluster.OriginOf(cl) + "/00",
	}, cl.KeyHolderKey); err == nil {
		err = f.Commit()
	}
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := k.Create(t.Context(), c.Nodes[0].Node); err != nil {
			t.Fatal(err)
		}
	}
	list, err := dir.List(t.Context())
	if err != nil || len(list) != 2 || !slices.ContainsFunc(list, func(e backup.Entry) bool {
		return e.Name == other
	}) {
		t.Errorf("kept: %v, %v", list, err)
	}
}

// broken is a backup destination that fails at one step.
type broken struct {
	backup.Dir
	create, commit error
	write          error
}

func (b broken) Create(ctx context.Context, name string) (backup.File, error) {
	if b.create != nil {
		return nil, b.create
	}
	f, err := b.Dir.Create(ctx, name)
	return brokenFile{f, b}, err
}

type brokenFile struct {
	backup.File
	b broken
}

func (f brokenFile) Write(p []byte) (int, error) {
	if f.b.write != nil {
		return 0, f.b.write
	}
	return f.File.Write(p)
}

func (f brokenFile) Commit() error {
	if f.b.commit != nil {
		return f.b.commit
	}
	return f.File.Commit()
}

// If the destination fails, no file is left, and the error blames the destination and not the
// cluster.
func TestBrokenDestination(t *testing.T) {
	c := clustertest.Start(t, clustertest.Options{Nodes: 1})
	full := errors.New("no space left")
	for name, b := range map[string]broken{"create": {create: full}, "write": {write: full}, "commit": {commit: full}} {
		k, dir := open(t, func(c *scheduler.Config) {
			b.Dir = c.Destination.(backup.Dir)
			c.Destination = b
		})
		_, err := k.Create(t.Context(), c.Nodes[0].Node)
		var destination *scheduler.DestinationError
		if !errors.As(err, &destination) || !errors.Is(err, full) || k.failed() != 1 {
			t.Errorf("%s: %v, %d failures", name, err, k.failed())
		}
		if left, err := os.ReadDir(strings.TrimPrefix(dir.String(), "directory ")); err != nil || len(left) != 0 {
			t.Errorf("%s left %v, %v", name, left, err)
		}
	}
	k, _ := open(t, func(c *scheduler.Config) {
		c.Check = func(io.Reader, *fsm.Store) error { return full }
	})
	if _, err := k.Create(t.Context(), c.Nodes[0].Node); !errors.Is(err, full) ||
		!strings.Contains(err.Error(), "could not be verified") {
		t.Errorf("a backup that fails the check: %v", err)
	}
}

// A backup's audit record is committed before its file is complete. If writing the file then fails,
// the backup must still be retried.
func TestFailedBackupIsTriedAgain(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	b := broken{commit: errors.New("bucket gone")}
	// After a failure, the scheduler increments its failure metric, and then reads the clock to
	// start its backoff. The test must not advance the clock between those two steps.
	var k *fixture
	var pausing atomic.Bool
	now := func() time.Time {
		defer pausing.Store(k.failed() > 0)
		return clock.Now()
	}
	k, _ = open(t, func(c *scheduler.Config) {
		b.Dir = c.Destination.(backup.Dir)
		c.Destination, c.Schedule, c.Clock = b, schedule.Spec{Every: 24 * time.Hour}, now
	})
	c := clustertest.Start(t, clustertest.Options{
		Nodes: 1, Clock: clock, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{k.RunLeaderTask}
		},
	})
	c.Await("a failure", pausing.Load)
	if b, ok := c.Nodes[0].Store().LastBackup(); !ok || b.Verified != 0 {
		t.Errorf("this test is about one that is on record and not kept: %+v", b)
	}
	clock.Advance(time.Minute)
	c.Await("another try", func() bool { return k.failed() == 2 })
}

// A backup that cannot be verified is deleted. Otherwise it would count as one of the
// backups to keep.
func TestUnreadableBackupIsRemoved(t *testing.T) {
	t.Parallel()
	cut := errors.New("it was cut")
	var says error
	k, dir := open(t, func(c *scheduler.Config) {
		c.Check = func(io.Reader, *fsm.Store) error { return says }
	})
	c := clustertest.Start(t, clustertest.Options{Nodes: 1})
	good, err := k.Create(t.Context(), c.Leader().Node)
	if err != nil {
		t.Fatal(err)
	}
	if err := dir.Remove(t.Context(), good.Name); err != nil {
		t.Fatal(err)
	}
	says = cut
	if _, err := k.Create(t.Context(), c.Leader().Node); !errors.Is(err, cut) {
		t.Errorf("it counts as made: %v", err)
	}
	if b, _ := c.Leader().Store().LastBackup(); b.Verified != good.Time || b.VerifiedBytes != good.Bytes ||
		b.Seq == good.Seq {
		t.Errorf("%+v is the newest that is kept, want that of %+v", b, good)
	}
	if list, err := dir.List(t.Context()); err != nil || len(list) != 0 {
		t.Errorf("kept: %v, %v", list, err)
	}
}

// replaced is a destination that returns the same file under every name.
type replaced struct {
	backup.Dir
	name *string
}

func (r replaced) Open(ctx context.Context, name string) (io.ReadCloser, error) {
	return r.Dir.Open(ctx, cmp.Or(*r.name, name))
}

// An older backup is valid too, but does not show that the destination has stored the new one. The
// leader must not parse it either, because the destination controls its content.
func TestReadBackMustBeWhatWasWritten(t *testing.T) {
	t.Parallel()
	var older string
	var checked []uint64
	k, dir := open(t, func(c *scheduler.Config) {
		c.Destination = replaced{c.Destination.(backup.Dir), &older}
		c.Check = func(r io.Reader, _ *fsm.Store) error {
			in, err := backup.NewReader(r)
			if err == nil {
				checked = append(checked, in.Header().Index)
			}
			return err
		}
	})
	c := clustertest.Start(t, clustertest.Options{Nodes: 1})
	first, err := k.Create(t.Context(), c.Leader().Node)
	if err != nil {
		t.Fatal(err)
	}
	older = first.Name
	if _, err := k.Create(t.Context(), c.Leader().Node); err == nil || len(checked) != 2 || checked[1] == first.Index {
		t.Errorf("got %v after checking the backups at %v", err, checked)
	}
	if list, err := dir.List(t.Context()); err != nil || len(list) != 1 {
		t.Errorf("kept: %v, %v", list, err)
	}
}

// A destination can list over 100,000 files, and chooses their headers.
func TestListKeepsLittleOfEachFile(t *testing.T) {
	k, dir := open(t, nil)
	long := strings.Repeat("a", 5000)
	header, _ := json.Marshal(backup.Header{Cluster: long, Name: long, Origin: long, Deal: []byte(long), Created: 7})
	path := filepath.Join(strings.TrimPrefix(dir.String(), "directory "), "a"+backup.Suffix)
	if err := os.WriteFile(path, fmt.Appendf(nil, "hizo-backup-v2\n%s\n", header), 0o600); err != nil {
		t.Fatal(err)
	}
	list, err := k.List(t.Context())
	if size := len(fmt.Sprint(list)); err != nil || len(list) != 1 || list[0].Header.Created != 7 || size > 1000 {
		t.Errorf("%d files in %d bytes, %v", len(list), size, err)
	}
}
