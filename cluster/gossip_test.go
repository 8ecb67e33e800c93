package cluster_test

import (
	"bytes"
	"slices"
	"sync"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
)

// recorder is a fake gossip implementation that records the keys and members passed to it.
type recorder struct {
	mu     sync.Mutex
	config cluster.GossipConfig
	joined []string
}

func (r *recorder) SetKeys(keys [][]byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.config.Keys = keys
	return nil
}

func (r *recorder) Join(addrs []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.joined = addrs
	return nil
}

func (r *recorder) PeerAddrs() map[string]string { return nil }

func (r *recorder) keys() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.config.Keys
}

func (r *recorder) Close() error { return nil }

// All members have the same gossip key. A sealed node reads it from a file that its HSM decrypts.
func TestGossipKeys(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	started := make(map[string][]*recorder)
	c := clustertest.Start(t, clustertest.Options{Gossip: func(config cluster.GossipConfig) (cluster.Gossip, error) {
		mu.Lock()
		defer mu.Unlock()
		r := &recorder{config: config}
		started[config.ID] = append(started[config.ID], r)
		return r, nil
	}})
	newest := func(id string, at int) *recorder {
		var r *recorder
		c.Await("gossip of "+id, func() bool {
			mu.Lock()
			defer mu.Unlock()
			if len(started[id]) > at {
				r = started[id][at]
			}
			return r != nil
		})
		return r
	}
	first := newest("n1", 0)
	for _, n := range c.Nodes[1:] {
		r := newest(n.ID, 0)
		if keys := r.keys(); !slices.EqualFunc(keys, first.keys(), bytes.Equal) || len(keys[0]) != 32 {
			t.Errorf("%s has other gossip keys", n.ID)
		}
		if r.config.Label != first.config.Label || !r.config.Admit("n1") || r.config.Admit("unknown") {
			t.Errorf("%s: label %q, admits non-members %v", n.ID, r.config.Label, r.config.Admit("unknown"))
		}
	}
	// With two of three nodes down, the third restarts sealed and still gossips.
	for _, n := range c.Nodes {
		c.Kill(n)
	}
	c.Restart(c.Nodes[2])
	again := newest("n3", 1)
	again.mu.Lock()
	defer again.mu.Unlock()
	if !c.Nodes[2].Status().Sealed || !slices.EqualFunc(again.config.Keys, first.keys(), bytes.Equal) {
		t.Errorf("sealed %v, keys equal %v", c.Nodes[2].Status().Sealed,
			slices.EqualFunc(again.config.Keys, first.keys(), bytes.Equal))
	}
}
