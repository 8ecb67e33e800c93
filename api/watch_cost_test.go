package api_test

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/testenv"
)

// Allocations are a proxy for CPU time here, because machine load does not affect them. They are
// counted for the whole process, so the test is not parallel.
func TestWatchesOfOtherSecretsCostNothing(t *testing.T) {
	const many = 300
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1}, Limits: api.Limits{Streams: 2 * many},
	})
	c.Vault("ml")
	open := func(n int) {
		for i := range n {
			filter := secretFilter(fmt.Sprint("db", i))
			if i%2 == 0 {
				filter = vaultFilter(fmt.Sprint("other/", i))
			}
			if _, _, err := opened(t, c.Engineer.Client, filter); err != nil {
				t.Fatal(err)
			}
		}
	}
	cost := func() uint64 {
		// puts is the number of records in one audit block, so that each measurement includes
		// building one block.
		const puts = 256
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for range puts {
			c.Put("ml", "db", "f", "v")
		}
		runtime.ReadMemStats(&after)
		return (after.Mallocs - before.Mallocs) / puts
	}
	open(10)
	cost() // from here on, each put also deletes an old version
	few, heap := cost(), liveHeap()
	open(many)
	each := (liveHeap() - heap) / many
	got := cost()
	t.Logf("allocations of a put: %d with 10 watches, %d with %d more; a watch and its client hold %d bytes", few,
		got, many, each)
	if got > few*11/10 {
		t.Error("watches of other secrets make a put more expensive")
	}
	if each > 32<<10 {
		t.Error("a watch holds more than 32 KiB")
	}
}

// Idle watches are closed when required, even though no event wakes them.
func TestIdleWatchesEnd(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}})
	c.Vault("ml")
	ctx := t.Context()
	revoke := func(w string) error {
		return errorOf(c.Engineer.Identities().RevokeTokens(ctx,
			&hizov1.RevokeTokensRequest{Principal: "workload/ml/" + w}))
	}
	late := time.Now().Add(3 * time.Minute).UTC().Format(time.RFC3339)
	for _, tc := range []struct {
		name, forbid, reason string
		end                  func(workload string) error
	}{
		{"revoked", "", hizov1.ReasonUnauthenticated, revoke},
		{"disabled", "", hizov1.ReasonUnauthenticated, func(w string) error {
			return errorOf(c.Engineer.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "ml/" + w}))
		}},
		{"policy", "", hizov1.ReasonPermissionDenied, func(w string) error {
			return errorOf(c.Engineer.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "workload-" + w}))
		}},
		{"second-change", "", hizov1.ReasonUnauthenticated, func(w string) error {
			c.Workload("ml/other", fmt.Sprintf(mayInject, "other", "db"))
			return revoke(w)
		}},
		{
			"late", `forbid(principal == Hizo::Workload::"ml/late", action == Hizo::Action::"watch", resource) when { context.time > datetime("` + late + `") };`,
			hizov1.ReasonPermissionDenied, func(string) error { clock.Advance(4 * time.Minute); return nil },
		},
		{"sealed", "", hizov1.ReasonSealed, func(string) error {
			return errorOf(c.Engineer.Cluster().Seal(ctx, &hizov1.SealRequest{}))
		}},
	} {
		w := c.Workload("ml/"+tc.name, fmt.Sprintf(mayInject, tc.name, "db")+tc.forbid)
		stream, _, err := opened(t, w.Client, secretFilter("db"))
		if err != nil {
			t.Fatal(err)
		}
		if err := tc.end(tc.name); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- errorOf(stream.Recv()) }()
		select {
		case err := <-ended:
			if why(err) != tc.reason {
				t.Errorf("%s: the watch ended with %v", tc.name, err)
			}
		case <-time.After(testenv.TimeLimit(5 * time.Second)):
			t.Errorf("%s: the watch goes on", tc.name)
		}
	}
}
