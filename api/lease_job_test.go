package api_test

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

// Three jobs share a workload. Each job's leases can be revoked without affecting the other jobs.
func leasesOfOneJob(t *testing.T, l *leases) {
	ctx := t.Context()
	c := &ci{Cluster: l.Cluster, Issuer: issuertest.New(t), t: t, audience: fmt.Sprintf("%s%x", hizov1.AudiencePrefix,
		l.Cluster.ID)}
	c.issuer(&hizov1.Issuer{Name: "ci", Url: c.URL, Keys: c.JWKS()})
	c.bind(&hizov1.Binding{
		Name: "ml/jobs", Issuer: "ci", Workload: "ml/train", Match: match("repository", "org/model"), Carry: []string{"job"},
	})
	job := func(id string) *apitest.Session { return c.login(map[string]any{"job": id}) }
	l.must(l.issue(ctx, job("1"), "db"))
	second, err := l.issue(ctx, job("2"), "db")
	l.must(nil, err)
	third := l.mustIssue() // this job logged in with a secret id

	list, err := l.Engineer.Leases().List(ctx, &hizov1.ListLeasesRequest{Claim: "job=2"})
	if got := list.GetLeases(); len(got) != 1 || got[0].GetId() != second.GetId() || got[0].GetClaims()["job"] != "2" {
		t.Fatalf("leases of job 2: %v, %v", got, err)
	}
	byClaim, own := &hizov1.RevokeLeasesRequest{Claim: "job=2"}, &hizov1.RevokeLeasesRequest{OwnLogin: true}
	if _, err := job("1").Leases().Revoke(ctx, byClaim); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Fatalf("a workload revokes by a claim: %v", err)
	}
	l.must(job("1").Leases().Revoke(ctx, own))
	l.awaitUsers(second.username, third.username)
	l.must(job("2").Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: second.GetId()}))
	l.must(l.Engineer.Leases().Revoke(ctx, byClaim))
	if _, err := job("2").Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: second.GetId()}); err == nil {
		t.Error("a revoked lease was renewed")
	}
	l.awaitUsers(third.username)
	l.must(l.train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: third.GetId()}))
	l.must(l.train.Leases().Revoke(ctx, own))
	l.awaitUsers()
}

// A lease belongs to the pipeline of its workload, even if a policy grants the lease and the
// request names another pipeline. Otherwise the workload could evade a revocation of its pipeline's
// leases.
func TestLeaseBelongsToThePipelineOfItsWorkload_Slow(t *testing.T) {
	t.Parallel()
	l, ctx := startLeases(t), t.Context()
	l.must(l.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: "ml", Name: "train", Identities: []string{"ml/train"},
	}))
	got, err := l.issue(metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "ml/other"), l.train, "db")
	l.must(nil, err)
	if got.GetPipeline() != "ml/train" {
		t.Fatalf("the lease belongs to the pipeline %q", got.GetPipeline())
	}
	l.must(l.Engineer.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Pipeline: "ml/train"}))
	l.awaitUsers()
}
