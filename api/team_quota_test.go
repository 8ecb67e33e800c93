package api_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// quotaTeams is a cluster with the delegated vaults a and b, whose SecurityEngineers are lena and
// bert. Each vault has the secret db, and b shares its secret with a.
type quotaTeams struct {
	*apitest.Cluster
	lena, bert *apitest.Session
}

func startQuotaTeams(t *testing.T, limits api.Limits) quotaTeams {
	t.Helper()
	c := apitest.Start(t, alone(limits))
	q := quotaTeams{c, c.Team("a", "lena"), c.Team("b", "bert")}
	c.Put("a", "db", "password", "x")
	c.Put("b", "db", "password", "x")
	c.Share("hizo://b/db", "a")
	return q
}

func (q quotaTeams) ok(_ any, err error) {
	q.T.Helper()
	if err != nil {
		q.T.Fatal(err)
	}
}

// job returns a workload that a policy permits to inject everything in both vaults.
func (q quotaTeams) job(name string) *apitest.Session {
	const permit = `permit(principal == Hizo::Workload::%q, action == Hizo::Action::"inject", resource in Hizo::Vault::%q);`
	return q.Workload(name, fmt.Sprintf(permit+permit, name, "a", name, "b"))
}

func (q quotaTeams) setQuota(vault string, percent uint32) *hizov1.DelegateResponse {
	q.T.Helper()
	out, err := q.Engineer.Vaults().Delegate(q.T.Context(), &hizov1.DelegateRequest{Name: vault, QuotaPercent: percent})
	q.ok(out, err)
	return out
}

// wantExceeded checks that err names the vault a, the limit, and the command that raises it.
func (q quotaTeams) wantExceeded(err error, amount string) {
	q.T.Helper()
	if text := fmt.Sprint(err); !strings.Contains(text, "vault a has reached its quota of "+amount) ||
		!strings.Contains(text, "`hizo vault delegate a --quota PERCENT`") {
		q.T.Errorf("want the quota of %s, got: %v", amount, err)
	}
}

// usage returns what a caller sees of a vault's usage of one limit, or "".
func (q quotaTeams) usage(as *apitest.Session, vault string, l fsm.Limit) string {
	q.T.Helper()
	list, err := as.Vaults().ListVaults(q.T.Context(), &hizov1.ListVaultsRequest{})
	q.ok(list, err)
	for _, v := range list.GetVaults() {
		for _, u := range v.GetUsage() {
			if v.GetName() == vault && u.GetLimit() == l.String() {
				return fmt.Sprintf("%d of %d", u.GetUsed(), u.GetMax())
			}
		}
	}
	return ""
}

func quotaConsume(ctx context.Context, as *apitest.Session, id, vault string) error {
	_, err := as.Watches().RegisterConsumer(ctx, &hizov1.RegisterConsumerRequest{
		Id: id, Uses: []*hizov1.ConsumerUse{{Vault: vault, Path: "db", Version: 1}},
	})
	return err
}

// Ten workloads of one team try to use up the cluster's limit on consumers. The team's lead tries
// to use up the limit on key generations.
func TestPath18_QuotaOfStoredObjects(t *testing.T) {
	t.Parallel()
	q, ctx := startQuotaTeams(t, api.Limits{}), t.Context()
	q.setQuota("a", 2)
	var jobs []*apitest.Session
	for i := range 10 {
		jobs = append(jobs, q.job(fmt.Sprint("a/job", i)))
	}
	for i := range 201 {
		q.ok(nil, quotaConsume(ctx, jobs[i%10], fmt.Sprint(i), "b"))
	}
	if warnings := q.setQuota("a", 1).GetWarnings(); len(warnings) != 1 || !strings.Contains(warnings[0], "201 consumers") {
		t.Errorf("warnings: %q", warnings)
	}
	err := quotaConsume(ctx, jobs[0], "more", "a")
	if q.wantExceeded(err, "200 consumers (1%)"); apitest.Reason(err) != hizov1.ReasonLimit {
		t.Errorf("reason: %v", apitest.Reason(err))
	}
	q.ok(nil, quotaConsume(ctx, q.job("b/other"), "first", "b"))

	// When a user runs a pipeline, the usage is charged to the quota of the pipeline's vault.
	q.ok(q.lena.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "a", Name: "p"}))
	q.ok(q.lena.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
		Vault: "a", Name: "p", Set: []*hizov1.PipelineVariable{{Name: "DB", Reference: "hizo://b/db#password"}},
	}))
	q.ok(q.lena.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "a", Name: "p", Users: []string{"lena"}}))
	_, err = hizov1.NewWatchServiceClient(dial(t, q.Cluster, q.Leader().ID)).RegisterConsumer(
		metadata.AppendToOutgoingContext(bearer(ctx, q.lena.Token), hizov1.MetaPipeline, "a/p"),
		&hizov1.RegisterConsumerRequest{Id: "run", Uses: []*hizov1.ConsumerUse{{Vault: "b", Path: "db"}}})
	q.wantExceeded(err, "200 consumers")

	owner := q.User("olga")
	q.Grant(policy.PipelineOwner, "olga", "a")
	q.Grant(policy.Writer, "lena", "b")
	for _, c := range []struct {
		as          *apitest.Session
		vault, want string
	}{
		{q.lena, "a", "201 of 200"}, {q.bert, "b", "1 of 2000"}, {q.User("aud", policy.Auditor), "a", "201 of 200"},
		{q.lena, "b", ""}, {q.bert, "a", ""}, {owner, "a", ""},
	} {
		if got := q.usage(c.as, c.vault, fsm.LimitConsumers); got != c.want {
			t.Errorf("%s sees %q of %s, want %q", c.as.Principal, got, c.vault, c.want)
		}
	}

	_, rotated := q.lena.Keys().RotateVault(ctx, &hizov1.RotateVaultRequest{Vault: "a"})
	_, raised := q.lena.Vaults().Delegate(ctx, &hizov1.DelegateRequest{Name: "a", QuotaPercent: 100})
	if apitest.Reason(rotated) != hizov1.ReasonPermissionDenied || apitest.Reason(raised) != hizov1.ReasonPermissionDenied {
		t.Errorf("lena rotates the key: %v; raises the quota: %v", rotated, raised)
	}
}

func TestQuotaOfRequests(t *testing.T) {
	t.Parallel()
	// The buckets do not refill during the test. At 10%, a vault has 40 requests.
	q, ctx := startQuotaTeams(t, api.Limits{
		Rates: ratelimit.Config{Vault: limit.Rate{Every: time.Hour, Burst: 400}},
	}), t.Context()
	jobs := []*apitest.Session{q.job("a/one"), q.job("a/two")} // two logins
	q.ok(q.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "a", Name: "p"}))
	q.Grant(policy.Writer, "bert", "a")
	q.Share("hizo://a/db", "b")
	id, err := q.Engineer.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: "a/one"})
	q.ok(id, err)
	reveal := func(as *apitest.Session, vault string) error {
		_, err := as.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: vault, Path: "db"})
		return err
	}
	untilRejected := func(call func(i int) error) (n int) {
		for ; n < 100; n++ {
			if err := call(n); err != nil {
				q.wantExceeded(err, "0 requests per second (10%)")
				break
			}
		}
		return n
	}

	// Requests from outside the team do not consume the vault's rate limit, whether they are denied
	// or allowed by a cluster-wide role.
	for _, as := range []*apitest.Session{q.bert, q.User("no-roles"), q.Engineer} {
		for range 45 {
			_ = reveal(as, "a")
		}
	}
	// A vault's jobs share one rate limit, even when they use another vault's shared secret. A
	// tenth of the limit is reserved for users.
	if n := untilRejected(func(i int) error { return quotaConsume(ctx, jobs[i%2], "id", "b") }); n != 34 {
		t.Errorf("the jobs made %d requests", n)
	}
	if n := untilRejected(func(int) error { return reveal(q.lena, "a") }); n != 4 {
		t.Errorf("lena made %d requests", n)
	}
	for range 40 {
		q.ok(nil, reveal(q.bert, "b"))
	}
	short, cancel := context.WithTimeout(ctx, time.Minute) // a login would wait for its turn
	defer cancel()
	_, err = q.Client().Auth().LoginWorkload(short, &hizov1.LoginWorkloadRequest{
		Workload: "a/one", SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey(),
	})
	q.wantExceeded(err, "0 requests per second")
	// A denied job must get PERMISSION_DENIED instead of a rate limit error, because an agent
	// discards its values only when it sees a denial.
	if err := reveal(jobs[0], "a"); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a denied job gets: %v", err)
	}

	q.ok(jobs[0].Watches().LeaveConsumer(ctx, &hizov1.LeaveConsumerRequest{Id: "id"}))
	q.ok(jobs[0].Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{OwnLogin: true}))
	q.ok(jobs[0].Auth().Logout(ctx, &hizov1.LogoutRequest{}))
	q.ok(q.lena.Identities().RevokeTokens(ctx, &hizov1.RevokeTokensRequest{Principal: "workload/a/two"}))
	q.ok(q.lena.Identities().Stop(ctx, &hizov1.StopIdentityRequest{Principal: "workload/a/two", Rotate: []string{"a/db"}}))
	q.ok(q.lena.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: policy.Writer, Name: "bert", Vault: "a"}))
	q.ok(q.lena.Vaults().RemoveShare(ctx, &hizov1.ShareRequest{Resource: "hizo://a/db", With: "b"}))
	q.ok(q.lena.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "a", Name: "p", Users: []string{"bert"}, Remove: true}))
	q.ok(q.lena.Pipelines().DeletePipeline(ctx, &hizov1.DeletePipelineRequest{Vault: "a", Name: "p"}))
	q.ok(q.lena.Secrets().Delete(ctx, &hizov1.ChangeVersionsRequest{Vault: "a", Path: "db"}))
	q.ok(q.lena.Secrets().Purge(ctx, &hizov1.PurgeRequest{Vault: "a", Path: "db"}))

	q.setQuota("a", 20)
	q.ok(q.lena.Secrets().List(ctx, &hizov1.ListSecretsRequest{Vault: "a"}))
}

// A heartbeat writes no audit record for each secret, so it counts as one request.
func TestQuotaOfHeartbeats(t *testing.T) {
	t.Parallel()
	q, ctx := startQuotaTeams(t, api.Limits{
		Rates: ratelimit.Config{Vault: limit.Rate{Every: time.Hour, Burst: 400}},
	}), t.Context()
	job, req := q.job("a/one"), &hizov1.RegisterConsumerRequest{Id: "id"}
	for i := range 16 {
		q.Put("b", fmt.Sprint("s", i), "password", "x")
		q.Share(fmt.Sprint("hizo://b/s", i), "a")
		req.Uses = append(req.Uses, &hizov1.ConsumerUse{Vault: "b", Path: fmt.Sprint("s", i), Version: 1})
	}
	q.ok(job.Watches().RegisterConsumer(ctx, req))
	for range 33 { // jobs have 36 requests, of which the login has used 1 and the registration 2
		q.ok(job.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: "id"}))
	}
	_, err := job.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: "id"})
	q.wantExceeded(err, "0 requests per second")
}

// Some actions both add and remove. When the vault is out of requests, only those of their calls
// succeed that remove something. A call that stores a pipeline again cannot be repeated for free.
func TestQuotaExemptsOnlyRemovals(t *testing.T) {
	t.Parallel()
	q, ctx := startQuotaTeams(t, api.Limits{
		Rates: ratelimit.Config{Vault: limit.Rate{Every: time.Hour, Burst: 1000}},
	}), t.Context()
	q.job("a/one")
	q.job("a/two")
	q.ok(q.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: "a", Name: "p", Identities: []string{"a/one"},
	}))
	as := q.Engineer // is not charged
	variables := func(set, unset []string) error {
		req := &hizov1.SetVariablesRequest{Vault: "a", Name: "p", Unset: unset}
		for _, n := range set {
			req.Set = append(req.Set, &hizov1.PipelineVariable{Name: n, Reference: "hizo://a/db#password"})
		}
		return errorOf(as.Pipelines().SetVariables(ctx, req))
	}
	identities := func(add, remove []string) error {
		return errorOf(as.Pipelines().SetIdentities(ctx,
			&hizov1.SetIdentitiesRequest{Vault: "a", Name: "p", Add: add, Remove: remove}))
	}
	offline := func(seconds uint32) error {
		return errorOf(as.Pipelines().SetOffline(ctx,
			&hizov1.SetOfflineRequest{Vault: "a", Name: "p", Seconds: seconds}))
	}
	rotateKey := func(keep int64) error {
		return errorOf(as.Pipelines().RotatePipelineKey(ctx,
			&hizov1.RotatePipelineKeyRequest{Vault: "a", Name: "p", KeepSeconds: keep}))
	}
	users := func(remove bool) error {
		return errorOf(as.Pipelines().SetUsers(ctx,
			&hizov1.SetUsersRequest{Vault: "a", Name: "p", Users: []string{"lena"}, Remove: remove}))
	}
	enable := func(enable bool) error {
		return errorOf(as.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "a/two", Enable: enable}))
	}
	var names []string
	for i := range 200 {
		names = append(names, fmt.Sprint("V", i))
	}
	q.ok(nil, variables(names, nil))
	q.ok(nil, rotateKey(3600))

	// The pipeline has between 4 and 8 KiB, so each change counts as two requests. The two logins
	// have used 2 of the vault's 100.
	as = q.lena
	n := 0
	for n < 100 && offline(60) == nil {
		n++
	}
	if n != 49 {
		t.Errorf("lena changed the pipeline %d times", n)
	}

	one, two := []string{"a/one"}, []string{"a/two"}
	for _, c := range []struct {
		name   string
		err    error
		exempt bool
	}{
		{"set a variable", variables([]string{"X"}, nil), false},
		{"set and unset", variables([]string{"X"}, names[:1]), false},
		{"unset", variables(nil, names[:1]), true},
		{"add a workload", identities(two, nil), false},
		{"add and remove", identities(two, one), false},
		{"remove a workload", identities(nil, one), true},
		{"remove it again", identities(nil, one), false},
		{"allow caching", offline(30), false},
		{"end caching", offline(0), true},
		{"end it again", offline(0), false},
		{"add a key", rotateKey(60), false},
		{"revoke the keys", rotateKey(0), true},
		{"revoke them again", rotateKey(0), false},
		{"allow a user", users(false), false},
		{"disallow a user", users(true), true},
		{"disable", enable(false), true},
		{"enable", enable(true), false},
	} {
		if c.exempt && c.err != nil || !c.exempt && apitest.Reason(c.err) != hizov1.ReasonRateLimited {
			t.Errorf("%s: %v", c.name, c.err)
		}
	}
}

// A revocation that removes nothing still writes to every node's disk, so it cannot be free.
func TestQuotaExemptionHasARateLimit(t *testing.T) {
	t.Parallel()
	slow := func(burst int) limit.Rate { return limit.Rate{Every: time.Hour, Burst: burst} }
	q := startQuotaTeams(t, api.Limits{Rates: ratelimit.Config{Vault: slow(100), Removals: slow(5)}})
	n := 0
	for ; n < 100; n++ {
		_, err := q.lena.Secrets().Delete(t.Context(), &hizov1.ChangeVersionsRequest{Vault: "a", Path: "missing"})
		if apitest.Reason(err) == hizov1.ReasonRateLimited {
			break
		}
	}
	if n != 10+5 {
		t.Errorf("lena sent %d deletions, want the vault's 10 and 5 more", n)
	}
}

func TestQuotaOfPools(t *testing.T) {
	t.Parallel()
	for name, limits := range map[string]api.Limits{"watches": {Watchers: 20}, "streams": {OpenStreams: 20}} {
		t.Run(name, func(t *testing.T) {
			limits.Incoming = 2 << 20
			q := startQuotaTeams(t, limits)
			conn := dial(t, q.Cluster, q.Leader().ID)
			watch := func(as *apitest.Session) error {
				stream, err := hizov1.NewWatchServiceClient(conn).Watch(bearer(t.Context(), as.Token),
					&hizov1.WatchRequest{Filters: []*hizov1.WatchRequest_Filter{{Vault: "b", Path: "db"}}})
				if err == nil {
					_, err = stream.Recv()
				}
				return err
			}
			put := func(as *apitest.Session) error {
				_, err := hizov1.NewSecretServiceClient(conn).Put(bearer(t.Context(), as.Token),
					&hizov1.PutRequest{Vault: "a", Path: "db", Fields: map[string][]byte{"f": make([]byte, 300<<10)}})
				return err
			}
			one := q.job("a/one")
			q.ok(nil, watch(one))
			q.ok(nil, watch(q.job("a/two")))
			q.wantExceeded(watch(q.job("a/three")), "2 (10%)")
			q.ok(nil, watch(q.job("b/other")))
			q.ok(nil, watch(q.bert))
			q.wantExceeded(put(one), "209715 (10%)")
			q.setQuota("a", 20)
			q.ok(nil, watch(one))
		})
	}
}
