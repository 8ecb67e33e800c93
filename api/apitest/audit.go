package apitest

import (
	"slices"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// FillLog adds n audit records with the action "fill" and the given detail. It waits until a signed
// checkpoint of the audit log covers them.
func (c *Cluster) FillLog(t testing.TB, n int, detail string) {
	t.Helper()
	leader := c.Leader()
	record := fsm.Audit{Action: "fill", Resource: "cluster", Decision: fsm.Allowed, Detail: detail}
	for audits := range slices.Chunk(slices.Repeat([]fsm.Audit{record}, n), 100) {
		if _, err := leader.Term().Propose(t.Context(), nil, audits...); err != nil {
			t.Fatal(err)
		}
	}
	size := leader.Store().AuditSize()
	c.Await("a checkpoint", func() bool {
		_, ok := leader.Store().CheckpointFrom(size)
		return ok
	})
}

// PruneLog prunes the existing audit records, and returns how many there were. The cluster must run
// in development mode and use the given clock.
func (c *Cluster) PruneLog(t testing.TB, clock *clustertest.Clock) uint64 {
	t.Helper()
	size := c.Leader().Store().AuditSize()
	c.FillLog(t, 1, "")
	clock.Advance(10 * time.Millisecond)
	propose := func(body fsm.Body, audits ...fsm.Audit) {
		if _, err := c.Leader().Term().Propose(t.Context(), body, audits...); err != nil {
			t.Fatal(err)
		}
	}
	record := fsm.Audit{Action: "fill", Decision: fsm.Allowed}
	for _, change := range []fsm.SinkChange{{Keep: 1}, {Sink: fsm.Sink{Name: "a", Kind: "file", Archive: true}}} {
		change.ID, change.By = "x", "user/alice"
		propose(&fsm.SinkEnactNow{Change: change}, record)
	}
	propose(&fsm.ArchiveObject{To: size, Name: "o"})
	propose(&fsm.AuditPrune{Sink: "a", To: size}, record)
	return size
}
