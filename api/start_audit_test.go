package api_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/sink"
)

// A Start call writes a single audit record. Every way of reading the audit log shows each
// delivered secret and its version from that record.
func TestEveryReaderSeesTheValuesOfAStart(t *testing.T) {
	l := newSinkLab(t, clustertest.Options{Development: true})
	ctx, log := t.Context(), l.Engineer.Audit()
	must(l.Engineer.Sinks().PutSink(ctx, labSink("lab", true)))
	l.Vault("ml")
	l.Put("ml", "a", "v", "first")
	l.Put("ml", "b", "v", "old")
	l.Put("ml", "b", "v", "second")
	s := &starts{pipelines: &pipelines{t: t}, idp: issuertest.New(t)}
	s.Cluster = l.Cluster
	s.renew(t)
	principal, req := "workload/ml/"+s.name, jobCredentials[0].make(s)
	must(startJob(ctx, s.Client(), req))
	must(startJob(ctx, s.Client(), req))
	logins := must(log.Search(ctx, &hizov1.SearchRequest{Principal: principal, Action: "login", Limit: 2})).Records
	older, seq := logins[1].Sequence, logins[0].Sequence
	versions := map[string]uint32{"ml/a": 1, "ml/b": 2}

	// One audit record can produce several rows. A page contains all rows of a record, even if that
	// exceeds the page limit.
	query := &hizov1.SearchRequest{Principal: principal, Limit: 1}
	for _, want := range []uint64{seq, older} {
		page := must(log.Search(ctx, query))
		if len(page.Records) <= len(versions) || slices.ContainsFunc(page.Records, func(r *hizov1.AuditRecord) bool {
			return r.Sequence != want || r.ClientAddress == "" || !bytes.Equal(r.LeafHash, page.Records[0].LeafHash)
		}) {
			t.Errorf("the page of record %d: %v", want, page.Records)
		}
		query.Before, query.Continuation = page.NextBefore, page.Continuation
	}

	checkpointed(t, l.Cluster)
	exported := must(export(t, l.Engineer, &hizov1.ExportRequest{}))
	must(audit.Verify(bytes.NewReader(exported), trustOf(t, l.Cluster).InitialState()))
	_, line, _ := bytes.Cut(exported, fmt.Appendf(nil, `{"type":"leaf","seq":%d,`, seq))
	line, _, _ = bytes.Cut(line, []byte("\n"))
	l.missing()
	received, ids := sink.Batch{Records: l.copies(seq)}.Lines(), map[string]bool{}
	for _, line := range received {
		ids[line.ID] = true
	}
	if len(ids) <= len(versions) {
		t.Errorf("a receiver that drops duplicates keeps only %v", ids)
	}
	for resource, version := range versions {
		who := must(log.Who(ctx, &hizov1.WhoRequest{Resource: resource, Version: version})).Releases
		if len(who) != 2 || who[0].Sequence != seq || who[0].Version != version || who[0].Principal != principal {
			t.Errorf("who got %s: %v", resource, who)
		}
		found := must(log.Search(ctx, &hizov1.SearchRequest{Resource: resource, Action: "inject"})).Records
		if len(found) != 2 || found[0].Sequence != seq || found[0].Version != version {
			t.Errorf("search for %s: %v", resource, found)
		}
		text := fmt.Appendf(nil, `"resource":%q,"version":%d,`, resource, version)
		if !bytes.Contains(line, text) {
			t.Errorf("the export lacks %s: %s", text, line)
		}
		if !slices.ContainsFunc(received, func(l sink.Line) bool { return bytes.Contains(l.Text, text) }) {
			t.Errorf("the sink lacks %s", text)
		}
		changed := bytes.ReplaceAll(exported, line, bytes.Replace(line, text, []byte(`"resource":"","version":1,`), 1))
		if _, err := audit.Verify(bytes.NewReader(changed), trustOf(t, l.Cluster).InitialState()); err == nil {
			t.Errorf("an export that hides %s is accepted", resource)
		}
	}
}
