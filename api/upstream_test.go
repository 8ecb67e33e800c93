package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/upstreams"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/fsm"
)

// brokered is a fixture with an upstream ml/NAME that uses the secret ml/NAME-login, and a pipeline
// ml/NAME that grants the upstream to the workload NAME.
type brokered struct {
	*pipelines
	*upstreams.Handle
	name name.Upstream
	job  *apitest.Session
	put  *hizov1.PutUpstreamRequest
}

func newBrokered(t *testing.T, c *apitest.Cluster, n string) *brokered {
	b := &brokered{
		pipelines: &pipelines{Cluster: c, t: t}, name: name.Upstream{Vault: "ml", Name: n}, job: c.Workload("ml/"+n, ""),
	}
	b.Handle = upstreams.New(b.job.Client, b.name, "run 7")
	b.put = &hizov1.PutUpstreamRequest{
		Vault: "ml", Name: n, Kind: "postgresql", Secret: "ml/" + n + "-login",
		Options: map[string]string{"host": "db.example", "database": "iris"},
	}
	must(c.Engineer.Secrets().Put(t.Context(),
		&hizov1.PutRequest{Vault: "ml", Path: n + "-login", Fields: map[string][]byte{
			"username": []byte("app"), "password": []byte("hunter2"), "pin": []byte("1234"),
		}}))
	must(0, b.store())
	b.create(n, n)
	b.mustSet(n, "DB=hizo-connect://ml/"+n)
	return b
}

func (b *brokered) store() error {
	return errorOf(b.Engineer.Upstreams().PutUpstream(b.t.Context(), b.put))
}

func (b *brokered) withdraw() error {
	return errorOf(b.Engineer.Pipelines().SetVariables(b.t.Context(), &hizov1.SetVariablesRequest{
		Vault: "ml", Name: b.name.Name, Unset: []string{"DB"},
	}))
}

func (b *brokered) policy(format string) error {
	return errorOf(b.Engineer.Policies().PutPolicy(b.t.Context(), &hizov1.PutPolicyRequest{
		Name: "of-" + b.name.Name, Text: fmt.Sprintf(format, b.name),
	}))
}

func (b *brokered) rejected(reason string, err error) {
	b.t.Helper()
	if apitest.Reason(err) != reason {
		b.t.Errorf("got %v, want %s", err, reason)
	}
}

func (b *brokered) equal(got any, want string) {
	b.t.Helper()
	if fmt.Sprint(got) != want {
		b.t.Errorf("got  %v\nwant %s", got, want)
	}
}

func TestUpstreams_Slow(t *testing.T) {
	t.Parallel()
	l := startLeases(t)
	auditor := l.User("audrey", "Auditor")
	for n, test := range map[string]func(context.Context, *brokered){
		"release": testUpstreamRelease, "rights": testUpstreamRights, "questions": testUpstreamQuestions,
		"records": testUpstreamRecords,
		"lease":   testUpstreamLease, "forged": testUpstreamForged, "await": testUpstreamAwait, "put": testUpstreamPut,
		"guarded": testUpstreamGuarded, "excepted": testUpstreamExcepted,
	} {
		t.Run(n, func(t *testing.T) {
			b := newBrokered(t, l.Cluster, n)
			b.audit = auditor
			test(t.Context(), b)
		})
	}
}

func testUpstreamRelease(ctx context.Context, b *brokered) {
	v := must(fetch(ctx, b.job, inject.Request{Pipeline: true})).Variables[0]
	b.equal([]any{v.Connect, v.Lease, v.Source, v.Value.Len()}, "[true false hizo-connect://ml/release 0]")
	r := must(b.Fetch(ctx))
	b.equal([]any{
		r.Options["host"], string(r.Fields["password"].Reveal()), r.Version, len(r.Fields),
	}, "[db.example hunter2 1 2]")

	key := must(hybrid.NewKey())
	raw := must(b.job.Upstreams().ReleaseUpstream(ctx, &hizov1.ReleaseUpstreamRequest{
		Vault: "ml", Name: "release", ExecutionKey: key.Public(),
	}))
	other := inject.UpstreamTarget{
		Cluster: raw.ClusterId, Principal: raw.Principal, Upstream: name.Upstream{Vault: "ml", Name: "other"},
	}
	if _, err := inject.OpenUpstream(key, other, raw.Sealed); err == nil || strings.Contains(raw.String(), "hunter2") {
		b.t.Error("the response is not sealed for this upstream")
	}
	must(upstreams.NewCheck(b.Engineer.Client, b.name).Fetch(ctx))
	b.equal(must(whoGot(ctx, b.audit, &hizov1.WhoRequest{Resource: r.Secret})),
		"workload/ml/release connect 1, workload/ml/release connect 1, "+b.Engineer.Principal+" upstream.check 1")
	got := must(b.audit.Audit().What(ctx, &hizov1.WhatRequest{Principal: b.job.Principal})).Values
	b.equal([]any{len(got), got[0].Last.Resource, got[0].State}, "[1 ml/release-login valid]")
}

func testUpstreamRights(ctx context.Context, b *brokered) {
	const denied = hizov1.ReasonPermissionDenied
	consumer := b.job.Consumer(client.ConsumerConfig{ID: "broker"})
	must(0, consumer.Use(ctx, map[string]uint32{b.put.Secret: 1}))
	must(b.job.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: "broker"}))
	b.rejected(denied, consumer.Use(ctx, map[string]uint32{b.put.Secret: 1, "ml/pg-admin": 1}))
	b.rejected(denied, errorOf(inject.FetchWhole(ctx, b.job.Secrets(), inject.WholeRequest{
		Secret: must(name.ParseResource(b.put.Secret)),
	})))
	b.rejected(denied, errorOf(upstreams.NewCheck(b.job.Client, b.name).Fetch(ctx)))

	owner := b.User("olga", "PipelineOwner")
	b.rejected(denied, errorOf(owner.Upstreams().PutUpstream(ctx, b.put)))
	b.rejected(denied, b.set(owner, "rights", "DB=hizo-connect://ml/release"))
	must(b.Engineer.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{
		Vault: "ml", Name: "rights", Users: []string{"olga"},
	}))
	must(upstreams.New(owner.Client, b.name, "").Fetch(metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline,
		"ml/rights")))
	b.equal(must(b.audit.Audit().Who(ctx, &hizov1.WhoRequest{Resource: b.put.Secret})).Releases[0].AsPipeline,
		"ml/rights")
	must(0, b.withdraw())
	for _, as := range []*apitest.Session{b.job, owner, b.Engineer} {
		_, err := upstreams.New(as.Client, b.name, "").Fetch(ctx)
		if b.rejected(denied, err); strings.Contains(fmt.Sprint(err), b.put.Secret) {
			b.t.Errorf("a denial names the secret: %v", err)
		}
	}
	b.rejected(denied, errorOf(b.job.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: "broker"})))

	must(0, b.policy(`permit(principal is Hizo::Workload, action == Hizo::Action::"connect", resource == Hizo::Upstream::"%s");
		forbid(principal, action == Hizo::Action::"reveal", resource == Hizo::Secret::"%[1]s-login");`))
	must(b.Fetch(ctx))
	must(b.job.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: "broker"}))
	b.rejected(denied, b.store())
	b.rejected(denied, errorOf(upstreams.NewCheck(b.Engineer.Client, b.name).Fetch(ctx)))
}

// An upstream can't be used to bypass a policy on its secret or its lease role.
func testUpstreamGuarded(ctx context.Context, b *brokered) {
	const denied = hizov1.ReasonPermissionDenied
	stopped := func() {
		b.rejected(denied, errorOf(b.Fetch(ctx)))
		b.rejected(denied, errorOf(b.Await(ctx, upstreams.State{})))
		why := must(b.Engineer.Policies().Explain(ctx, &hizov1.ExplainRequest{
			Principal: b.job.Principal, Action: "connect", Resource: "ml/guarded",
		}))
		b.equal([]any{why.Allowed, strings.Contains(fmt.Sprint(why.Missing), "forbidden by policy of-guarded")},
			"[false true]")
		b.equal(must(b.Engineer.Pipelines().Check(ctx,
			&hizov1.CheckPipelineRequest{Vault: "ml", Name: "guarded"})).Variables[0].Verdict, "denied")
	}
	must(0, b.policy(`forbid(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"%s-login") when { context.method == "web" };`))
	must(b.Fetch(ctx))
	must(0, b.policy(`forbid(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"%s-login");`))
	stopped()
	b.equal(must(b.Engineer.Policies().Who(ctx,
		&hizov1.WhoCanRequest{Resource: b.put.Secret, Action: "connect"})).Paths, "[]")
	b.rejected(denied, b.job.Consumer(client.ConsumerConfig{}).Use(ctx, map[string]uint32{b.put.Secret: 1}))

	b.put.Secret, b.put.LeaseRole = "", "ml/db"
	must(0, b.store())
	must(b.Fetch(ctx))
	must(0, b.policy(
		`forbid(principal == Hizo::Workload::"ml/guarded", action, resource == Hizo::LeaseRole::"ml/db"); // of %s`))
	stopped()
	b.rejected(denied, errorOf(b.Leases().Issue(ctx, &hizov1.IssueLeaseRequest{
		Vault: "ml", Role: "db", ExecutionKey: must(hybrid.NewKey()).Public(),
	})))
}

// A policy that permits everything except one secret must not give access to that secret through an
// upstream.
func testUpstreamExcepted(ctx context.Context, b *brokered) {
	must(0, b.withdraw())
	must(0, b.policy(`permit(principal == Hizo::Workload::"ml/excepted", action, resource) when { resource == Hizo::Upstream::"%s" };`))
	must(b.Fetch(ctx))
	must(0, b.policy(`permit(principal == Hizo::Workload::"ml/excepted", action, resource) unless { resource == Hizo::Secret::"%s-login" };`))
	b.rejected(hizov1.ReasonPermissionDenied, errorOf(b.Fetch(ctx)))
	must(b.Engineer.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "of-excepted"}))
}

func testUpstreamPut(_ context.Context, b *brokered) {
	for _, text := range []string{"hizo-connect://ml", "hizo-connect://ml/put#password", "{hizo-connect://ml/put}/v1"} {
		b.rejected(hizov1.ReasonInvalid, b.set(b.Engineer, "put", "X="+text))
	}
	for _, b.put.Secret = range []string{"", "other/login", "ml"} {
		b.rejected(hizov1.ReasonInvalid, b.store())
	}
	// invalid: the secret's password would never be used together with a lease role
	b.put.Secret, b.put.LeaseRole = "ml/put-login", "ml/db"
	b.rejected(hizov1.ReasonInvalid, b.store())
	b.put.Secret = "ml/mistyped"
	b.rejected(hizov1.ReasonNotFound, b.store())
}

func testUpstreamQuestions(ctx context.Context, b *brokered) {
	who := func(field string) (rows []string) {
		for _, p := range must(b.Engineer.Policies().Who(ctx, &hizov1.WhoCanRequest{
			Resource: b.put.Secret + field, Action: "connect",
		})).Paths {
			rows = append(rows, fmt.Sprint(p.Principal, " ", p.Kind, p.References))
		}
		return rows
	}
	check := func() string {
		c := must(b.Engineer.Pipelines().Check(ctx, &hizov1.CheckPipelineRequest{
			Vault: "ml", Name: "questions", WithRuns: true,
		}))
		return fmt.Sprint(c.Variables[0].Verdict, " runs ", len(c.Runs), " rejections ", len(c.Denials), " consumers ",
			len(c.Consumers))
	}
	must(0, b.policy(`permit(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"connect", resource == Hizo::Upstream::"%s");`))
	b.equal(who("#password"),
		"[workload/ml/questions pipeline[hizo-connect://ml/questions] workload/ml/train policy[hizo-connect://ml/questions]]")
	b.equal(who("#pin"), "[]")
	why := must(b.Engineer.Policies().Explain(ctx, &hizov1.ExplainRequest{
		Principal: b.job.Principal, Action: "connect", Resource: "hizo-connect://ml/questions#pass",
	}))
	b.equal(why.Policies, "[shipped/granted-to-pipeline]")
	must(b.Fetch(ctx))
	must(0, b.job.Consumer(client.ConsumerConfig{}).Use(ctx, map[string]uint32{b.put.Secret: 1}))
	b.equal(check(), "gets runs 1 rejections 0 consumers 1")

	must(0, b.policy(`forbid(principal, action, resource == Hizo::Upstream::"%s");`))
	b.rejected(hizov1.ReasonPermissionDenied, errorOf(b.Fetch(ctx)))
	b.equal(who(""), "[]")
	// The leader reviews the access of consumers in the background.
	await(b.t, "the consumer no longer counts", func() bool {
		return check() == "denied runs 1 rejections 1 consumers 0"
	})
	b.mustSet("questions", "DB=hizo-connect://ml/mistyped")
	b.equal(check(), "denied runs 1 rejections 1 consumers 0")
}

func testUpstreamRecords(ctx context.Context, b *brokered) {
	ended, end := context.WithCancel(ctx)
	end()
	counted := must(b.Fetch(ctx))
	for range 3 {
		must(0, b.Connection(ctx, counted))
	}
	must(0, b.Run(ended))
	must(0, b.Run(ended)) // the second call has nothing new to report
	b.put.RecordEach = true
	must(0, b.store())
	each := must(b.Fetch(ctx))
	must(0, b.Connection(ctx, each))
	must(0, b.withdraw())
	b.LoginRejected()
	must(0, b.Run(ended))
	var rows []string
	for _, r := range must(b.audit.Audit().Search(ctx,
		&hizov1.SearchRequest{Resource: "ml/records", Action: "connect"})).Records {
		rows = slices.Insert(rows, 0, r.Reason+": "+r.Detail)
	}
	b.equal(strings.Join(rows, "|"),
		"run 7: connections so far 3|run 7: opens connection 4|run 7: connections so far 4, logins that the server rejected 1")
	b.rejected(hizov1.ReasonPermissionDenied, b.Connection(ctx, each))
	b.equal(len(must(b.audit.Audit().What(ctx, &hizov1.WhatRequest{Principal: b.job.Principal})).Values), "1")
}

func testUpstreamLease(ctx context.Context, b *brokered) {
	const denied = hizov1.ReasonPermissionDenied
	issue := &hizov1.IssueLeaseRequest{Vault: "ml", Role: "db", ExecutionKey: must(hybrid.NewKey()).Public()}
	b.rejected(denied, errorOf(b.Leases().Issue(ctx, issue)))
	b.put.Secret, b.put.LeaseRole = "", "ml/db"
	must(0, b.store())
	b.equal(must(b.Fetch(ctx)).LeaseRole, "ml/db")
	b.rejected(denied, errorOf(b.job.Leases().Issue(ctx, issue)))
	renew := &hizov1.RenewLeaseRequest{Id: must(b.Leases().Issue(ctx, issue)).Lease.Id}
	must(b.Leases().Renew(ctx, renew))
	b.equal(must(whoGot(ctx, b.audit, &hizov1.WhoRequest{Resource: "ml/db"})), "workload/ml/lease connect 0")
	got := must(b.audit.Audit().What(ctx, &hizov1.WhatRequest{Principal: b.job.Principal})).Values
	b.equal([]any{len(got), got[0].Last.Id, got[0].Remedy}, "[1 "+renew.Id+" revoke]")
	got[0].Remedy = "wait" // simulates a lease whose database user is being dropped
	b.equal(got[0].RevokedByRotation(), "false")
	b.put.Secret, b.put.LeaseRole = "ml/lease-login", ""
	must(0, b.store())
	b.rejected(denied, errorOf(b.Leases().Renew(ctx, renew)))
}

func testUpstreamForged(ctx context.Context, b *brokered) {
	u, _ := b.Leader().Store().Upstream("ml", "forged")
	u.Options = fsm.TargetOptions{{Name: "host", Value: "elsewhere.example"}}
	audits := []fsm.Audit{{Action: "upstream.put", Resource: "ml/forged", Decision: fsm.Allowed}}
	must(b.Leader().Propose(ctx, fsm.Command{Principal: "node/n1", Audits: audits, Body: &u}))
	if r, err := b.Fetch(ctx); err == nil {
		b.t.Errorf("the credential was released for %v", r.Options)
	}
}

func testUpstreamAwait(ctx context.Context, first *brokered) {
	e := first.Engineer
	for n, change := range map[string]func(*brokered) error{
		"new-address": (*brokered).store,
		"new-value":   func(b *brokered) error { b.Put("ml", "new-value-login", "password", "x"); return nil },
		"unset":       (*brokered).withdraw,
		"forbidden": func(b *brokered) error {
			return b.policy(`forbid(principal, action, resource == Hizo::Upstream::"%s");`)
		},
		"logout": func(b *brokered) error { return errorOf(b.job.Auth().Logout(ctx, &hizov1.LogoutRequest{})) },
		"deleted": func(*brokered) error {
			return errorOf(e.Upstreams().DeleteUpstream(ctx, &hizov1.UpstreamRequest{Vault: "ml", Name: "deleted"}))
		},
		"no-value": func(*brokered) error {
			return errorOf(e.Secrets().Delete(ctx, &hizov1.ChangeVersionsRequest{Vault: "ml", Path: "no-value-login"}))
		},
	} {
		b := newBrokered(first.t, first.Cluster, n)
		have, told := must(b.Fetch(ctx)).State(), make(chan error, 1)
		go func() {
			for {
				if now, err := b.Await(ctx, have); err != nil || now != have {
					told <- err
					return
				}
			}
		}()
		must(b.Fetch(ctx)) // gives the concurrent call time to reach the server
		must(0, change(b))
		select {
		case err := <-told:
			if client.IsDenial(err) == strings.HasPrefix(n, "new-") || err != nil && !client.IsDenial(err) {
				b.t.Errorf("%s: %v", n, err)
			}
		case <-time.After(testenv.TimeLimit(time.Second)):
			b.t.Errorf("%s: the broker was not told within a second", n)
		}
	}
}

// A leader without a quorum does not return credentials, and does not confirm a broker's access. It
// does not report that access as revoked either.
func TestUpstreamsNeedAMajority(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	c.Vault("ml")
	b := newBrokered(t, c, "alone")
	must(b.Fetch(t.Context()))
	leader := c.Leader()
	for _, n := range c.Nodes {
		if n != leader {
			c.Kill(n)
		}
	}
	for _, call := range []func(context.Context) error{
		func(ctx context.Context) error { return errorOf(b.Await(ctx, upstreams.State{})) },
		func(ctx context.Context) error { return errorOf(b.Fetch(ctx)) },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		if err := call(ctx); err == nil || client.IsDenial(err) {
			t.Errorf("got %v", err)
		}
		cancel()
	}
}

// A broker is long-polling a partitioned leader when the new leader revokes the broker's access.
// The broker must learn of the revocation.
func TestUpstreamsAreWithdrawnAcrossLeaders(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	c.Vault("ml")
	b := newBrokered(t, c, "cut")
	have, told := must(b.Fetch(t.Context())).State(), make(chan error, 1)
	go func() {
		var err error
		for err == nil {
			_, err = b.Await(t.Context(), have)
		}
		told <- err
	}()
	c.Cut(c.Leader())
	must(0, b.withdraw())
	select {
	case err := <-told:
		b.rejected(hizov1.ReasonPermissionDenied, err)
	case <-time.After(testenv.TimeLimit(time.Second)):
		t.Error("the broker was not told within a second")
	}
}
