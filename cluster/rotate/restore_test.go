package rotate_test

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// A backup is taken during a rotation: PostgreSQL already has the new password, but the cluster has
// not yet committed that step. The original cluster then rotates again. The restored cluster
// finishes the interrupted rotation with the new password from the backup. It starts no other
// rotation until a user requests one.
func TestRestoredInTheMiddle_Slow(t *testing.T) {
	pg := startPrimary(t)
	var stopped atomic.Bool
	reached := make(chan struct{})
	old := clustertest.Start(t,
		clustertest.Options{Nodes: 1, KeyHolders: 3, Threshold: 2, LeaderTasks: func(string) []cluster.LeaderTask {
			e := rotate.New(rotate.Config{Targets: postgresTargets})
			e.SetHook(func(point string) {
				if point == "called apply" && stopped.CompareAndSwap(false, true) {
					close(reached)
				}
				if stopped.Load() {
					runtime.Goexit()
				}
			})
			return []cluster.LeaderTask{e.RunLeaderTask}
		}})
	w := inCluster(t, old)
	w.must(w.sealed("admin", 1, loginOf("rotator", "rotator")))
	for _, path := range []string{"middle", "due"} {
		pg.Exec(t, "CREATE ROLE "+path+" LOGIN PASSWORD 'first'")
		pg.AllowRotation(t, "rotator", path)
		w.must(w.sealed(path, 1, target.Value{
			"username": secret.Copy([]byte(path)), "password": secret.Copy([]byte("first")),
		}))
		w.must(w.schedule(path, pgOptions(pg, nil)))
		if path == "middle" {
			select {
			case <-reached:
			case <-time.After(clustertest.Patience):
				t.Fatal("no rotation was begun")
			}
		}
	}
	if r, _ := old.Leader().Store().Rotation("ml", "middle"); r.Attempt.State != fsm.RotationStaged ||
		pg.Login("middle", "first") == nil {
		t.Fatalf("this is not the middle of a rotation: %+v", r)
	}
	var file bytes.Buffer
	made, err := old.Leader().Backup(t.Context(), "b", "test", &file)
	for errors.Is(err, cluster.ErrRootKeyRotated) { // retry if the root key was reshared concurrently
		file.Reset()
		made, err = old.Leader().Backup(t.Context(), "b", "test", &file)
	}
	if err != nil {
		t.Fatal(err)
	}
	cl, _ := old.Leader().Store().Cluster()
	pg.Exec(t, "ALTER ROLE middle PASSWORD 'later'")
	old.Kill(old.Nodes[0])

	fresh := clustertest.New(t, clustertest.Options{Nodes: 1, LeaderTasks: func(string) []cluster.LeaderTask {
		return []cluster.LeaderTask{rotate.New(rotate.Config{Targets: postgresTargets}).RunLeaderTask}
	}})
	n := fresh.Nodes[0]
	fresh.Stop(n)
	restore(t, n, cl, old.Shares[:2], recovery.RestoreRequest{
		Open:   func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(file.Bytes())), nil },
		Digest: [32]byte(made.Digest), Shares: []int{1, 2}, Waiver: "a test",
	})
	fresh.ID, fresh.Shares = old.ID, old.Shares
	fresh.Restart(n)
	for _, share := range old.Shares[:2] {
		text, err := share.Text()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := fresh.Leader().Keys().SubmitShare(t.Context(), text); err != nil {
			t.Fatal(err)
		}
	}
	w = &clusterFixture{fresh, t}
	fresh.Await("the attempt to finish", func() bool {
		h := n.Store().RotationHistory("ml", "middle")
		return len(h) == 1 && h[0].State == fsm.RotationRetired && h[0].Version == 2
	})
	if err := pg.Login("middle", w.value("middle", "password")); err != nil {
		t.Errorf("the current value: %v", err)
	}
	for _, password := range []string{"first", "later"} {
		if pg.Login("middle", password) == nil {
			t.Errorf("%q still logs in", password)
		}
	}
	for _, path := range []string{"middle", "due"} {
		r, ok := n.Store().Rotation("ml", path)
		if !ok || !r.Paused || r.Attempt.State != fsm.RotationIdle {
			t.Errorf("the rotation of %s goes on by itself: %+v", path, r)
		}
	}
	if err := pg.Login("due", "first"); err != nil || len(n.Store().RotationHistory("ml", "due")) != 0 {
		t.Errorf("what was due was rotated although it is paused: %v", err)
	}

	// An operator checks the rotation and resumes the schedule.
	w.must(&fsm.RotationPause{Vault: "ml", Path: "due", NextRun: time.Now().UnixMilli()})
	fresh.Await("the rotation that was due", func() bool { return len(n.Store().RotationHistory("ml", "due")) == 1 })
	if err := pg.Login("due", w.value("due", "password")); err != nil {
		t.Error(err)
	}
}

// restore restores a backup on a node that is not part of a cluster yet.
func restore(t *testing.T, n *clustertest.Node, cl fsm.Cluster, given []shares.Share, req recovery.RestoreRequest) {
	t.Helper()
	var deal shares.Deal
	if err := deal.UnmarshalBinary(cl.KeyHolderDeal); err != nil {
		t.Fatal(err)
	}
	seed, err := deal.Combine(given)
	if err != nil {
		t.Fatal(err)
	}
	defer seed.Wipe()
	req.Seed = seed
	s, err := software.Open(filepath.Join(n.Dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := recovery.Restore(t.Context(), cluster.Config{
		ID: n.ID, DataDir: filepath.Join(n.Dir, "data"), AdvertisePeer: n.Addr(), AdvertiseClient: "x:1", Seal: s,
	}, req); err != nil {
		t.Fatal(err)
	}
}
