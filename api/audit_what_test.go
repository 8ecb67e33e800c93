package api_test

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

var jobReads = flag.Int("job-reads", 52_000, "audit records of the job in TestWhatSkipsRepeatedReads")

// A job reads the same few values for months. The answer takes one page, and has the last read of each value.
func TestWhatSkipsRepeatedReads(t *testing.T) {
	t.Parallel()
	c := oneSigningNode(t)
	leader := c.Leader()
	audits := make([]fsm.Audit, 100)
	for batch := range *jobReads / len(audits) {
		for i := range audits {
			audits[i] = fsm.Audit{Action: "inject", Resource: fmt.Sprint("ml/", i%3), Detail: "field a", Decision: fsm.Allowed}
		}
		if batch == 7 {
			audits[1].Resource, audits[2].Detail = "ml/once", "field once"
		}
		must(leader.Propose(t.Context(), fsm.Command{Principal: "workload/gone", Audits: slices.Clone(audits)}))
	}
	store := leader.Store()
	for _, before := range []uint64{store.AuditSize(), 2048, 2049, 2100} {
		want, got := map[string]uint64{}, map[string]uint64{}
		for r, err := range store.AuditRecords(0, before) {
			if must(r, err).Action == "inject" {
				want[r.Resource+r.Detail] = r.Seq
			}
		}
		began := time.Now()
		page := must(c.Engineer.Audit().What(t.Context(), &hizov1.WhatRequest{Principal: "workload/gone", Before: before}))
		t.Logf("%d records in %v", before, time.Since(began))
		for _, v := range page.Values {
			got[v.Last.Resource+v.Last.Detail] = v.Last.Sequence
		}
		if len(page.Values) != 5 || !maps.Equal(got, want) || page.NextBefore != 0 {
			t.Errorf("below %d: got %v and a next page at %d, want %v", before, got, page.NextBefore, want)
		}
	}
}
