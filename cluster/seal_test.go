package cluster_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
)

// sealFaults holds the injected faults that all seals of a test cluster share.
type sealFaults struct {
	noWrap, busy atomic.Bool
	busyChecks   atomic.Int64
	file         string // if set, the next start opens this seal instead of the node's own
}

type faultySeal struct {
	seal.Seal
	*sealFaults
}

var errNoWrap = &seal.UnsupportedError{Lacks: "HMAC-SHA-256"}

func (f *sealFaults) open(t testing.TB, dir, _ string) seal.Seal {
	path := filepath.Join(dir, "seal")
	if f.file != "" {
		path = f.file
	}
	s, err := software.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	return faultySeal{s, f}
}

func (s faultySeal) Wrap(ctx context.Context, h seal.Handle, plaintext, aad []byte) ([]byte, error) {
	if s.noWrap.Load() {
		return nil, errNoWrap
	}
	return s.Seal.Wrap(ctx, h, plaintext, aad)
}

func (s faultySeal) Healthy(ctx context.Context) error {
	if s.busy.Load() {
		s.busyChecks.Add(1)
		return seal.ErrBusy
	}
	return s.Seal.Healthy(ctx)
}

func TestSealThatCannotWrap(t *testing.T) {
	t.Parallel()
	var faults sealFaults
	c := clustertest.New(t, clustertest.Options{Nodes: 2, OpenSeal: faults.open})
	first, second := c.Nodes[0], c.Nodes[1]
	stops := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, errNoWrap) {
			t.Errorf("%s: %v", what, err)
		}
	}
	faults.noWrap.Store(true)
	_, err := first.Init(t.Context(), cluster.InitRequest{})
	stops("init", err)
	_, err = recovery.Restore(t.Context(), cluster.Config{ID: "n9", DataDir: t.TempDir(), Seal: first.Seal},
		recovery.RestoreRequest{})
	stops("restore", err)
	stops("start", c.TryRestart(second))
	_, err = recovery.OpenOffline(t.Context(), second.ID, filepath.Join(second.Dir, "data"), first.Seal, nil)
	stops("recover", err)

	faults.noWrap.Store(false)
	c.Restart(second)
	c.Init()
	token := c.Token(second, time.Hour)
	faults.noWrap.Store(true)
	stops("join", second.Membership().Join(t.Context(), token))
	if _, ok := first.Store().Member(second.ID); ok {
		t.Error("the node has become a member")
	}
	faults.noWrap.Store(false)
	if err := second.Membership().Join(t.Context(), token); err != nil {
		t.Errorf("the join token was used up: %v", err)
	}
}

func TestSealOfAnotherNode(t *testing.T) {
	t.Parallel()
	var faults sealFaults
	c := clustertest.Start(t, clustertest.Options{OpenSeal: faults.open})
	n, other := c.Nodes[1], c.Nodes[2]
	c.Stop(n)
	c.Stop(other)
	unused := filepath.Join(t.TempDir(), "seal")
	for _, faults.file = range []string{filepath.Join(other.Dir, "seal"), unused} {
		if err := faults.open(t, "", "").Close(); err != nil {
			t.Fatal(err)
		}
		before, _ := os.ReadFile(faults.file)
		if err := c.TryRestart(n); !errors.Is(err, seal.ErrIdentity) {
			t.Fatalf("start with %s: %v", faults.file, err)
		}
		if after, err := os.ReadFile(faults.file); err != nil || !slices.Equal(before, after) {
			t.Errorf("%s was changed: %v", faults.file, err)
		}
	}
	faults.file = ""
	c.Restart(n)
	c.Restart(other)
	c.AwaitReady()
}

func TestBusySealKeepsTheLead(t *testing.T) {
	t.Parallel()
	var faults sealFaults
	c := clustertest.Start(t, clustertest.Options{OpenSeal: faults.open})
	leader := c.Leader()
	faults.busy.Store(true)
	c.Await("three checks of each seal", func() bool { return faults.busyChecks.Load() >= 9 })
	c.Await("the leader to report a busy seal", func() bool { return leader.Status().SealHealth.Busy })
	if health := leader.Status().SealHealth; health.Failing() {
		t.Errorf("a busy seal is reported as failing: %+v", health)
	}
	if now := c.Leader(); now != leader {
		t.Errorf("%s has transferred leadership to %s", leader.ID, now.ID)
	}
}
