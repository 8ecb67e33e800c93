package api_test

import (
	"encoding/pem"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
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

// What calls a value rotated only if a rotation has replaced it.
func TestWhatJudgesEachField(t *testing.T) {
	t.Parallel()
	c, ctx := startRotating(t, 1), t.Context()
	secrets, rotations := c.Engineer.Secrets(), c.Engineer.Rotations()
	reveal := func(path string, fields ...string) {
		for _, field := range fields {
			must(secrets.Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: path, Field: field}))
		}
	}
	configure := func(path string) { // without the option "field"
		must(rotations.Set(ctx, &hizov1.SetRotationRequest{
			Vault: "ml", Path: path, Target: "generated", EverySeconds: 86400,
		}))
	}
	rotate := func(path string) {
		must(rotations.Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: path}))
		c.Await("the rotation", func() bool { return len(c.Leader().Store().RotationHistory("ml", path)) > 0 })
	}
	unschedule := func(path string) { must(rotations.Delete(ctx, &hizov1.DeleteRotationRequest{Vault: "ml", Path: path})) }
	what := func(path string, want ...string) {
		t.Helper()
		var got []string
		for _, v := range must(c.Engineer.Audit().What(ctx, &hizov1.WhatRequest{Principal: "user/alice"})).Values {
			if v.Last.Resource == "ml/"+path {
				got = append(got, fmt.Sprintf("#%s %s %s", v.Last.Field, v.State, v.Remedy))
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s:\n got %q\nwant %q", path, got, want)
		}
	}

	must(secrets.Put(ctx, &hizov1.PutRequest{
		Vault: "ml", Path: "two", Fields: map[string][]byte{"value": {'a'}, "api_key": {'b'}},
	}))
	configure("two")
	reveal("two", "", "value", "api_key")
	what("two", "#api_key valid replace", "#value valid rotate", "# valid rotate", "# valid replace")
	rotate("two")
	what("two", "#api_key unknown replace", "#value rotated ", "# rotated ", "# unknown replace")
	unschedule("two")
	what("two", "#api_key unknown replace", "#value rotated ", "# unknown replace")

	// After a purge, version 1 is another value than the one that was retired.
	c.Put("ml", "again", "value", "first")
	configure("again")
	reveal("again", "")
	rotate("again")
	what("again", "# rotated ")
	unschedule("again")
	must(secrets.Purge(ctx, &hizov1.PurgeRequest{Vault: "ml", Path: "again"}))
	c.Put("ml", "again", "value", "second")
	reveal("again", "value")
	what("again", "#value valid replace", "# unknown replace")
	c.Put("ml", "again", "value", "third")
	what("again", "#value unknown replace", "# unknown replace")
}

func TestAllowlistChangesAreAuditedInFull(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	c.Vault("ml")
	var many []string
	for i := range 100 {
		many = append(many, fmt.Sprintf("db%03d.example.org:5432", i))
	}
	for _, a := range []struct {
		allow, disallow []string
		detail          string
	}{
		{many, nil, fmt.Sprintf("quota 10%%, allow %v, disallow []", many)},
		{[]string{"z.example.org:1", many[0]}, many[99:], "quota 10%, allow [z.example.org:1], disallow [" + many[99] + "]"},
	} {
		must(c.Engineer.Vaults().Delegate(t.Context(), &hizov1.DelegateRequest{Name: "ml", Allow: a.allow, Disallow: a.disallow}))
		found := must(c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{Action: "vault.delegate", Limit: 1}))
		if got := found.GetRecords()[0].GetDetail(); got != a.detail {
			t.Errorf("recorded %.80q, want %.80q", got, a.detail)
		}
	}
}

// Such a rotation finishes like any other, but the service still accepts the old value.
func TestWhatAfterWebhookWithoutRetire(t *testing.T) {
	t.Parallel()
	c, ctx := startRotating(t, 1), t.Context()
	hook := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer hook.Close()
	c.Put("ml", "hook", "key", "sixteen bytes or more")
	c.Put("ml", "api", "password", "leaked")
	must(c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "api", Target: "webhook", EverySeconds: 86400, Options: map[string]string{
			"url": hook.URL, "admin": "ml/hook", "actions": "apply,verify",
			"ca": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: hook.Certificate().Raw})),
		},
	}))
	must(c.Engineer.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "api", Field: "password"}))
	what := func(want string) {
		t.Helper()
		var got []string
		for _, v := range must(c.Engineer.Audit().What(ctx, &hizov1.WhatRequest{Principal: "user/alice"})).Values {
			if v.Last.Resource == "ml/api" && v.Last.How == "reveal" {
				got = append(got, v.State+" "+v.Remedy)
			}
		}
		if got := strings.Join(got, ", "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	what("valid rotate, valid replace")
	must(c.Engineer.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "api"}))
	c.Await("the rotation", func() bool { return len(c.Leader().Store().RotationHistory("ml", "api")) > 0 })
	what("unknown replace")
}
