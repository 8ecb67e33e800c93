package api_test

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

func oneSigningNode(t *testing.T) *apitest.Cluster {
	t.Helper()
	return apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, CheckpointEvery: 50 * time.Millisecond},
	})
}

// The test counts allocations to estimate how many audit records a query reads. It is not parallel,
// because the count covers the whole process.
func TestQueriesReadOnlyTheirRecords(t *testing.T) {
	const records = 20_000
	c := oneSigningNode(t)
	c.Vault("ml")
	store := c.Leader().Store()
	early := store.Time() + 1
	c.FillLog(t, records, "")
	signed, _ := store.LatestCheckpoint()
	c.FillLog(t, 1, "")
	for name, ask := range map[string]func() bool{
		"export of what is new": func() bool {
			return strings.Contains(string(must(export(t, c.Engineer, &hizov1.ExportRequest{From: signed.Size}))),
				`"fill"`)
		},
		"search until": func() bool {
			return len(must(c.Engineer.Audit().Search(t.Context(),
				&hizov1.SearchRequest{Action: "vault.create", UntilUnixMs: early})).GetRecords()) == 1
		},
		"search since": func() bool {
			page := must(c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{
				Action: "vault.create", SinceUnixMs: store.Time(),
			}))
			return len(page.GetRecords()) == 0 && page.GetNextBefore() == 0
		},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		right := ask()
		runtime.ReadMemStats(&after)
		if n := after.Mallocs - before.Mallocs; !right || n > records {
			t.Errorf("%s: %d allocations with %d records; right response: %t", name, n, records, right)
		}
	}
}

func TestSearchPagesEndByBytesAndByRecordsRead(t *testing.T) {
	t.Parallel()
	c := oneSigningNode(t)
	pages := func(action, claim string) (calls, records int) {
		for req := (&hizov1.SearchRequest{Action: action, Claim: claim}); calls == 0 || req.GetBefore() != 0; calls++ {
			page, err := c.Engineer.Audit().Search(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}
			req.Before, records = page.GetNextBefore(), records+len(page.GetRecords())
		}
		return calls, records
	}
	c.FillLog(t, 1000, strings.Repeat("x", 2200))
	if calls, records := pages("fill", ""); calls != 3 || records != 1000 {
		t.Errorf("%d long records in %d pages", records, calls)
	}
	c.FillLog(t, 49_000, "")
	if calls, records := pages("", "no=index"); calls != 2 || records != 0 {
		t.Errorf("%d records with a claim in %d pages", records, calls)
	}
	if calls, records := pages("genesis", ""); calls != 1 || records != 1 {
		t.Errorf("%d first records in %d pages", records, calls)
	}
}

func TestOneSearchIsOneRecord(t *testing.T) {
	t.Parallel()
	c := oneSigningNode(t)
	ctx, store := t.Context(), c.Leader().Store()
	anna := c.User("anna", "Auditor")
	c.FillLog(t, 5, "")
	first := must(anna.Audit().Search(ctx, &hizov1.SearchRequest{Action: "fill", Limit: 1}))
	next := func() *hizov1.SearchRequest {
		return &hizov1.SearchRequest{
			Action: "fill", Limit: 2, Before: first.GetNextBefore(), Continuation: first.GetContinuation(),
		}
	}
	for name, tt := range map[string]struct {
		by      *apitest.Session
		change  func(*hizov1.SearchRequest)
		records int
	}{
		"the next page":   {anna, func(*hizov1.SearchRequest) {}, 0},
		"another login":   {c.Engineer, func(*hizov1.SearchRequest) {}, 1},
		"another filter":  {anna, func(r *hizov1.SearchRequest) { r.Action = "" }, 1},
		"another place":   {anna, func(r *hizov1.SearchRequest) { r.Before = 0 }, 1},
		"no continuation": {anna, func(r *hizov1.SearchRequest) { r.Continuation = nil }, 1},
	} {
		req, size, records := next(), store.AuditSize(), 0
		tt.change(req)
		page := must(tt.by.Audit().Search(ctx, req))
		for r, err := range store.AuditRecords(size, store.AuditSize()) {
			if must(r, err).Action == "audit.read" {
				records++
			}
		}
		if records != tt.records || len(page.GetRecords()) != 2 {
			t.Errorf("%s: found %d records, and left %d instead of %d", name, len(page.GetRecords()),
				records, tt.records)
		}
	}
	must(c.Engineer.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: "Auditor", Name: "anna"}))
	if _, err := anna.Audit().Search(ctx, next()); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("the next page without the role: %v", err)
	}
}
