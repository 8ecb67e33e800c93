package cluster_test

import (
	"context"
	"crypto"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	members "github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
)

// A leader that still works does not transfer leadership to a sealed voter, unless it is leaving.
// With two voters there is no auto-unseal, so the second one stays sealed.
func TestOnlyALeavingLeaderChoosesASealedVoter(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t, clustertest.Options{Nodes: 2})
	c.Init()
	leader := c.Nodes[0]
	c.Join(c.Nodes[1])
	c.Approve(c.Nodes[1].ID)
	for _, why := range []string{members.ReasonDiskLow, members.ReasonSealFailing} {
		c.Await("the sealed voter to be rejected", func() bool {
			if !leader.Leading() {
				return false
			}
			err := leader.TransferFor(t.Context(), why)
			if err == nil {
				t.Fatalf("%s: a sealed voter leads", why)
			}
			return strings.Contains(err.Error(), "are sealed")
		})
	}
	c.Await("a transfer before a shutdown", func() bool { return leader.TransferLeadership(t.Context(), "") == nil })
}

// slowSeal is a seal that takes three seconds per signature while `slow` is set.
type slowSeal struct {
	seal.Seal
	slow *atomic.Bool
}

func (s slowSeal) Identity() crypto.Signer { return slowKey{s.Seal.Identity(), s.slow} }

type slowKey struct {
	crypto.Signer
	slow *atomic.Bool
}

func (k slowKey) Sign(rand io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if k.slow.Load() {
		time.Sleep(3 * time.Second) // simulated time
	}
	return k.Signer.Sign(rand, digest, opts)
}

func TestTransferWaitsForASlowSealExceptAtShutdown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		t.Cleanup(func() { time.Sleep(time.Minute) }) // let the nodes' goroutines end
		c := clustertest.Start(t, clustertest.Options{
			Network: &clustertest.MemoryNetwork{}, Loopback: clustertest.MemoryHost,
			OpenSeal: func(t testing.TB, dir, _ string) seal.Seal {
				s, err := software.Open(filepath.Join(dir, "seal"))
				if err != nil {
					t.Fatal(err)
				}
				return slowSeal{s, &slow}
			},
		})
		time.Sleep(5 * time.Second) // let the nodes open their connections
		leader := c.Leader()
		slow.Store(true)
		defer slow.Store(false)
		err := leader.TransferFor(t.Context(), members.ReasonShutdown)
		if !errors.Is(err, cluster.ErrLeadershipTransfer) {
			t.Fatalf("a shutdown has waited for a slow seal: %v", err)
		}
		first := make(chan error)
		go func() { first <- leader.TransferFor(t.Context(), members.ReasonDiskLow) }()
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if err := leader.TransferFor(ctx, members.ReasonShutdown); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a shutdown has waited for another transfer beyond its deadline: %v", err)
		}
		if err := <-first; err != nil {
			t.Error(err)
		}
	})
}
