package api_test

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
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

func TestAnswersNameTheGap(t *testing.T) {
	t.Parallel()
	clock, ctx := &clustertest.Clock{}, t.Context()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock, Development: true, CheckpointEvery: 50 * time.Millisecond}})
	c.Vault("ml")
	c.Put("ml", "db", "f", "v")
	c.User("bob")
	gaps := func(since int64, want uint64) int64 {
		t.Helper()
		who := must(c.Engineer.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "ml/db", Field: "f", SinceUnixMs: since})).Gap
		what := must(c.Engineer.Audit().What(ctx, &hizov1.WhatRequest{Principal: "user/bob", SinceUnixMs: since})).Gap
		search := must(c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: "put", SinceUnixMs: since})).Gap
		if who.GetFirstSequence() != want || what.GetFirstSequence() != want || search.GetFirstSequence() != want {
			t.Errorf("since %d: %v, %v, %v; want %d", since, who, what, search, want)
		}
		return who.GetFirstUnixMs()
	}
	gaps(0, 0)
	asked := must(c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: "audit.releases"})).Records
	if len(asked) != 2 || asked[1].Detail != `who got ml/db, one field` {
		t.Errorf("the questions are on record as %v", asked)
	}
	first, term := c.Leader().Store().AuditSize(), c.Leader().Term()
	c.FillLog(t, 1, "")
	clock.Advance(10 * time.Millisecond)
	record := fsm.Audit{Action: "fill", Decision: fsm.Allowed}
	for _, change := range []fsm.SinkChange{{Keep: 1}, {Sink: fsm.Sink{Name: "a", Kind: "file", Archive: true}}} {
		change.ID, change.By = "x", "user/alice"
		must(term.Propose(ctx, &fsm.SinkAtOnce{Change: change}, record))
	}
	must(term.Propose(ctx, &fsm.ArchiveObject{To: first, Name: "o"}))
	must(term.Propose(ctx, &fsm.AuditPrune{Sink: "a", To: first}, record))
	begins := gaps(0, first)
	gaps(begins, first) // a pruned record may have the same time
	gaps(begins+1, 0)
	if _, err := c.Engineer.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "ml/old"}); err == nil || !strings.Contains(err.Error(), "only in the archive") {
		t.Errorf("a name that the archive may know: %v", err)
	}
}
