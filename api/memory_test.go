package api_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
)

// liveHeap returns the size of the reachable heap in bytes. Tests that use it must not be parallel.
func liveHeap() int {
	runtime.GC()
	runtime.GC() // empties sync.Pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func TestRotationsAreBounded(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1}, Limits: api.Limits{Rotations: 3000},
		Configure: func(conf *api.Config) {
			conf.Rotations = rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
		},
	})
	c.Vault("ml")
	for _, tc := range []struct{ path, reason string }{{"a", ""}, {"b", ""}, {"c", hizov1.ReasonLimit}, {"a", ""}} {
		c.Put("ml", tc.path, "password", "first")
		_, err := c.Engineer.Rotations().Set(t.Context(), &hizov1.SetRotationRequest{
			Vault: "ml", Path: tc.path, Target: "generated", Options: map[string]string{"field": "password"},
			EverySeconds: 3600,
		})
		if apitest.Reason(err) != tc.reason {
			t.Errorf("%s: %v, want %q", tc.path, err, tc.reason)
		}
	}
}

func TestPolicyPutsLeaveNoMemoryBehind(t *testing.T) {
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	put := func(n int) {
		for i := range n {
			req := &hizov1.PutPolicyRequest{
				Name: fmt.Sprint("p", i), Text: fmt.Sprintf(mayInject, "train", fmt.Sprint("db", i)),
			}
			if _, err := c.Engineer.Policies().PutPolicy(t.Context(), req); err != nil {
				t.Fatal(err)
			}
		}
	}
	put(10)
	before := liveHeap()
	put(100)
	grown := liveHeap() - before
	t.Logf("the heap grew by %d bytes", grown)
	if grown > 1<<20 {
		t.Error("policy puts hold more than 1 MiB")
	}
}
