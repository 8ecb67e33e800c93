package api_test

import (
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
)

// A client whose token has expired can keep renewing its lease, as long as its identity and its
// permission for the lease are valid. The expired token works for nothing else.
func TestLeaseOutlastsItsLogin_Slow(t *testing.T) {
	t.Parallel()
	l, ctx := startLeases(t), t.Context()
	want := func(what, reason string, err error) {
		t.Helper()
		if apitest.Reason(err) != reason || reason == "" && err != nil {
			t.Errorf("%s: %v, want %q", what, err, reason)
		}
	}
	for name, c := range map[string]struct {
		end    func(job *apitest.Session, lease string)
		reason string
	}{
		"logout": {func(job *apitest.Session, _ string) {
			l.must(job.Auth().Logout(ctx, &hizov1.LogoutRequest{}))
		}, hizov1.ReasonUnauthenticated},
		"grant": {func(*apitest.Session, string) {
			l.must(l.Engineer.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "workload-grant"}))
		}, hizov1.ReasonPermissionDenied},
		"done": {func(job *apitest.Session, lease string) {
			l.must(job.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: lease}))
			l.Await("the end of the lease", func() bool { _, err := l.show(lease); return err != nil })
		}, hizov1.ReasonNotFound},
		"all": {func(job *apitest.Session, lease string) {
			l.must(job.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{OwnLogin: true}))
			l.Await("the end of the lease", func() bool { _, err := l.show(lease); return err != nil })
		}, hizov1.ReasonNotFound},
	} {
		job := l.Workload("ml/"+name, `permit (principal == Hizo::Workload::"ml/`+name+
			`", action == Hizo::Action::"lease", resource in Hizo::Vault::"ml");`)
		held, err := l.issue(ctx, job, "db")
		l.must(nil, err)
		l.must(job.Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: 60}))
		l.later(8 * time.Minute)
		renew := &hizov1.RenewLeaseRequest{Id: held.GetId()}
		_, err = job.Leases().Renew(ctx, renew)
		want("renew the lease", "", err)
		_, err = l.issue(ctx, job, "db")
		want("another lease", hizov1.ReasonUnauthenticated, err)
		_, err = job.Auth().Renew(ctx, &hizov1.RenewRequest{})
		want("renew the token", hizov1.ReasonUnauthenticated, err)
		c.end(job, held.GetId())
		_, err = job.Leases().Renew(ctx, renew)
		want("renew after "+name, c.reason, err)
	}
}
