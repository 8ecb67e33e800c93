package api_test

import (
	"testing"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

func TestPagesEndByCountOrByBytes(t *testing.T) {
	f := newFiller(t)
	f.workloads(1001)
	workloads, err := f.Engineer.Identities().ListWorkloads(t.Context(), &hizov1.ListIdentitiesRequest{After: new("")})
	if got := len(workloads.GetIdentities()); got != 1000 || workloads.GetNext() == "" {
		t.Errorf("%d workloads, next %q: %v", got, workloads.GetNext(), err)
	}

	f.rotations(6) // each rotation is slightly larger than 256 KiB
	first, err := f.Engineer.Rotations().List(t.Context(), &hizov1.ListRotationsRequest{After: new("")})
	if got := len(first.GetRotations()); got != 3 {
		t.Fatalf("%d rotations on the first page: %v", got, err)
	}
	// Pagination resumes at the right position even if the item that the cursor points to has been
	// deleted.
	f.check(f.propose("user/alice", &fsm.RotationDelete{Vault: "ml", Path: padded(2, name.MaxPath)}))
	last, err := f.Engineer.Rotations().List(t.Context(), &hizov1.ListRotationsRequest{After: &first.Next})
	if got := len(last.GetRotations()); got != 3 || last.GetNext() != "" {
		t.Errorf("%d rotations on the last page, next %q: %v", got, last.GetNext(), err)
	}
}
