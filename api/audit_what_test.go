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
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

var jobReads = flag.Int("job-reads", 52_000, "audit records of the job in TestWhatSkipsRepeatedReads")

// The What query lists only the last read of each secret value. The test simulates a job that reads
// the same few values for months. These values do not fill a page, so the query scans the whole
// audit log.
func TestWhatSkipsRepeatedReads(t *testing.T) {
	t.Parallel()
	c := oneSigningNode(t)
	leader := c.Leader()
	audits := make([]fsm.Audit, 100)
	for batch := range *jobReads / len(audits) {
		for i := range audits {
			audits[i] = fsm.Audit{
				Action: "inject", Resource: fmt.Sprintf("ml/service-%d/password", (batch+i)%97), Detail: "field a",
				Decision: fsm.Allowed,
			}
		}
		if batch == 7 {
			audits[1].Resource, audits[2].Detail = "ml/once", "field once"
		}
		must(leader.Propose(t.Context(), fsm.Command{Principal: "workload/ml/gone", Audits: slices.Clone(audits)}))
	}
	store := leader.Store()
	for _, before := range []uint64{store.AuditSize(), 2048, 2049, 2100} {
		want, got := map[string]uint64{}, map[string]uint64{}
		for r, err := range store.AuditRecords(0, before) {
			if must(r, err).Action == "inject" {
				want[r.Resource+r.Detail] = r.Seq
			}
		}
		var page *hizov1.WhatResponse
		var times [5]time.Duration
		for i := range times {
			began := time.Now()
			page = must(c.Engineer.Audit().What(t.Context(),
				&hizov1.WhatRequest{Principal: "workload/ml/gone", Before: before}))
			times[i] = time.Since(began)
		}
		slices.Sort(times[:])
		t.Logf("%d records in %v (median)", before, times[len(times)/2])
		for _, v := range page.Values {
			got[v.Last.Resource+v.Last.Detail] = v.Last.Sequence
		}
		if len(page.Values) != 99 || !maps.Equal(got, want) || page.NextBefore != 0 {
			t.Errorf("below %d: got %v and a next page at %d, want %v", before, got, page.NextBefore, want)
		}
	}
}

func TestResponsesNameTheGap(t *testing.T) {
	t.Parallel()
	clock, ctx := &clustertest.Clock{}, t.Context()
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, Clock: clock, Development: true, CheckpointEvery: 50 * time.Millisecond},
	})
	c.Vault("ml")
	c.Put("ml", "db", "f", "v")
	c.User("bob")
	gaps := func(since int64, want uint64) int64 {
		t.Helper()
		who := must(c.Engineer.Audit().Who(ctx, &hizov1.WhoRequest{
			Resource: "ml/db", Field: "f", SinceUnixMs: since,
		})).Gap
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
		t.Errorf("the questions are audited as %v", asked)
	}
	first := c.PruneLog(t, clock)
	begins := gaps(0, first)
	// A query that starts at the time of the oldest remaining record still reports a gap, because a
	// pruned record may have had the same timestamp.
	gaps(begins, first)
	gaps(begins+1, 0)
	if _, err := c.Engineer.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "ml/old"}); err == nil ||
		!strings.Contains(err.Error(), "only in the archive") {
		t.Errorf("a name that the archive may know: %v", err)
	}
}

// If a user pastes a secret value into a query in place of a name, the value must not appear in the
// error or in the audit log.
func TestQueriesEchoNoPastedValue(t *testing.T) {
	t.Parallel()
	c, ctx := oneSigningNode(t), t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "f", "v")
	const pasted = "canary7Hq2"
	audit := c.Engineer.Audit()
	rejected := func(_ any, err error) {
		t.Helper()
		if err == nil || strings.Contains(err.Error(), pasted) {
			t.Errorf("the rejection is %v", err)
		}
	}
	rejected(audit.Who(ctx, &hizov1.WhoRequest{Resource: "ml/db", Field: pasted}))
	rejected(audit.Who(ctx, &hizov1.WhoRequest{Resource: "ml/db", Principal: pasted}))
	rejected(audit.Who(ctx, &hizov1.WhoRequest{Resource: "ml/db", How: []string{pasted}}))
	rejected(audit.What(ctx, &hizov1.WhatRequest{Principal: pasted}))
	rejected(audit.What(ctx, &hizov1.WhatRequest{Principal: "user/alice", Claim: "a=" + pasted}))
	for _, req := range []*hizov1.SearchRequest{
		{Action: pasted}, {Decision: pasted}, {AsPipeline: pasted}, {Resource: pasted}, {Resource: pasted + "#1"},
		{Resource: "postgres://app:" + pasted + "@db/app"},
	} {
		rejected(audit.Search(ctx, req))
	}
	if log := must(audit.Search(ctx, &hizov1.SearchRequest{})).String(); strings.Contains(log, pasted) ||
		!strings.Contains(log, `user/alice\" got`) {
		t.Errorf("the log is %s", log)
	}
}

// A query about one job must scan only the audit records written after the job's login. To observe
// the scan, the test writes records that can't be decrypted. The query can't filter those records
// by job, so it returns each one that it scans.
func TestWhatOfAJobBeginsAtItsLogin(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := &ci{Cluster: apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, Clock: clock},
	}), Issuer: issuertest.New(t), t: t}
	c.audience = fmt.Sprintf("%s%x", hizov1.AudiencePrefix, c.Cluster.ID)
	c.Workload("ml/train", fmt.Sprintf(mayInject, "train", "key"))
	c.issuer(&hizov1.Issuer{Name: "ci", Url: c.URL, Keys: c.JWKS()})
	c.bind(&hizov1.Binding{
		Name: "ml/jobs", Issuer: "ci", Workload: "ml/train", Match: match("repository", "org/model"), Carry: []string{"job"},
	})
	read := func(resource string) {
		clock.Advance(time.Second)
		c.Must(fsm.Command{Principal: "workload/ml/train", Audits: []fsm.Audit{
			{Action: "inject", Resource: resource, Decision: fsm.Allowed, Private: []byte("?")},
		}})
		clock.Advance(time.Second)
	}
	read("ml/before")
	for _, resource := range []string{"ml/first", "ml/second"} {
		c.login(map[string]any{"job": "1", "jti": resource})
		read(resource)
	}
	got := must(c.Engineer.Audit().What(t.Context(),
		&hizov1.WhatRequest{Principal: "workload/ml/train", Claim: "job=1"})).Values
	if len(got) != 2 || got[1].Last.Resource != "ml/first" {
		t.Errorf("the job got %v", got)
	}
}
