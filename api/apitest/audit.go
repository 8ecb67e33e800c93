package apitest

import (
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
)

// FillLog adds n audit records with the action "fill" and this detail, and waits until a checkpoint covers them.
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
