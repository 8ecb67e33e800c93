package cluster_test

import (
	"context"
	"crypto"
	"errors"
	"io"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/fsm"
)

// unpluggedSeal is a seal whose HSM the test can disconnect.
type unpluggedSeal struct {
	seal.Seal
	out *atomic.Bool
}

func (p unpluggedSeal) Healthy(ctx context.Context) error {
	if p.out.Load() {
		return seal.ErrDevice
	}
	return p.Seal.Healthy(ctx)
}

func (p unpluggedSeal) Identity() crypto.Signer { return unpluggedKey{p.Seal.Identity(), p.out} }

type unpluggedKey struct {
	crypto.Signer
	out *atomic.Bool
}

func (k unpluggedKey) Sign(rand io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if k.out.Load() {
		return nil, seal.ErrDevice
	}
	return k.Signer.Sign(rand, digest, opts)
}

// Leadership is never transferred to a node that has lost its HSM, but the node can still win an
// election over its existing connections. It cannot reconnect to members, so it must then transfer
// leadership to another node.
func TestLeaderWithoutHSMDoesNotBlock(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	out := map[string]*atomic.Bool{}
	c := clustertest.Start(t, clustertest.Options{OpenSeal: func(t testing.TB, dir, id string) seal.Seal {
		s, err := software.Open(filepath.Join(dir, "seal"))
		if err != nil {
			t.Fatal(err)
		}
		mu.Lock()
		defer mu.Unlock()
		out[id] = &atomic.Bool{}
		return unpluggedSeal{s, out[id]}
	}})
	from := c.Leader()
	to := c.Nodes[1]
	if to == from {
		to = c.Nodes[2]
	}
	mu.Lock()
	dead := out[to.ID]
	mu.Unlock()
	dead.Store(true)
	if err := from.TransferLeadership(t.Context(), to.ID); !errors.Is(err, cluster.ErrLeadershipTransfer) {
		t.Fatalf("transfer to a node without its HSM: %v", err)
	}
	c.Await("the node without an HSM to lead", func() bool {
		for _, n := range c.Nodes {
			if n != to && n.IsLeader() {
				_ = n.TransferRaw(to.ID) // Await retries
			}
		}
		return to.IsLeader()
	})
	c.Await("a node with an HSM to lead", func() bool {
		for _, n := range c.Nodes {
			if n != to && n.Leading() {
				return true
			}
		}
		return false
	})
	c.Must(record("list"))
}

// hanging is a seal whose HSM accepts requests and never responds.
type hanging struct {
	seal.Seal
	hangs  *atomic.Bool
	waits  chan struct{} // capacity 1; signaled when a call hangs
	resume chan struct{}
}

func (h hanging) Wrap(ctx context.Context, key seal.Handle, plaintext, aad []byte) ([]byte, error) {
	if h.hangs.Load() {
		select {
		case h.waits <- struct{}{}:
		default:
		}
		select {
		case <-h.resume:
		case <-ctx.Done():
			return nil, seal.ErrDevice
		}
	}
	return h.Seal.Wrap(ctx, key, plaintext, aad)
}

// A node drops its keys when the cluster is sealed, even if its HSM hangs.
func TestSealDoesNotWaitForHSM(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	seals := map[string]hanging{}
	c := clustertest.Start(t, clustertest.Options{OpenSeal: func(t testing.TB, dir, id string) seal.Seal {
		s, err := software.Open(filepath.Join(dir, "seal"))
		if err != nil {
			t.Fatal(err)
		}
		mu.Lock()
		defer mu.Unlock()
		seals[id] = hanging{s, &atomic.Bool{}, make(chan struct{}, 1), make(chan struct{})}
		return seals[id]
	}})
	leader := c.Leader()
	var others []*clustertest.Node
	for _, n := range c.Nodes {
		if n != leader {
			others = append(others, n)
		}
	}
	n, away := others[0], others[1]
	mu.Lock()
	hsm := seals[n.ID]
	mu.Unlock()
	hsm.hangs.Store(true)
	defer close(hsm.resume)
	// a membership change makes every node write a file through its HSM
	body, err := leader.Membership().QuarantineBody(away.ID, true)
	if err != nil {
		t.Fatal(err)
	}
	c.Must(fsm.Command{
		Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "quarantine", Resource: "node/" + away.ID, Decision: fsm.Allowed}},
	})
	<-hsm.waits
	c.Must(fsm.Command{
		Principal: "user/test", Body: &fsm.SealFlag{Sealed: true},
		Audits: []fsm.Audit{{Action: "seal", Resource: "cluster", Decision: fsm.Allowed}},
	})
	c.Await("the node to seal", func() bool {
		_, err := n.Keyring()
		return errors.Is(err, cluster.ErrSealed)
	})
}
