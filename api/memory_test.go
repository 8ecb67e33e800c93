package api_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// liveHeap is how many bytes the process can still reach. Tests that use it are not parallel.
func liveHeap() int {
	runtime.GC()
	runtime.GC() // empties sync.Pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func TestPolicyPutsLeaveNoMemoryBehind(t *testing.T) {
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	put := func(n int) {
		for i := range n {
			req := &hizov1.PutPolicyRequest{Name: fmt.Sprint("p", i), Text: fmt.Sprintf(mayInject, "train", fmt.Sprint("db", i))}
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
