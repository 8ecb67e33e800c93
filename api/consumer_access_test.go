package api_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// A secret rotation waits for registered consumers, and for recipients whose copy of the secret has
// an expiry. If the waited-for identity loses access in any way, the rotation must finish and the
// consumer must no longer be listed. Each test case has its own identity, secret, pipeline and
// issuer, all with the same name.
func TestRotationsWaitOnlyForIdentitiesWithAccess_Slow(t *testing.T) {
	t.Parallel()
	c := &ci{Cluster: startRotating(t, 1), Issuer: issuertest.New(t), t: t}
	ctx, admin, store := t.Context(), c.Engineer, c.Leader().Store()
	putPolicy := func(n, text string) {
		must(admin.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: n, Text: text}))
	}
	forbid := func(n, condition string) {
		putPolicy("forbid-"+n, fmt.Sprintf(
			`forbid (principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/%s") when { %s };`,
			n, condition))
	}
	pipeline := func(n string, workloads ...string) {
		must(admin.Pipelines().CreatePipeline(ctx,
			&hizov1.CreatePipelineRequest{Vault: "ml", Name: n, Identities: workloads}))
		must(admin.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
			Vault: "ml", Name: n, Set: []*hizov1.PipelineVariable{{Name: "A", Reference: "hizo://ml/" + n + "#password"}},
		}))
	}

	// Each of these functions grants an identity access to a secret in a different way.
	byPolicy := func(n string) *client.Client { return c.Workload("ml/"+n, fmt.Sprintf(mayInject, n, n)).Client }
	byPipeline := func(n string) *client.Client {
		defer pipeline(n, n)
		return c.Workload("ml/"+n, "").Client
	}
	asUser := func(n string) *client.Client {
		pipeline(n)
		user := c.User(n, "PipelineOwner")
		must(admin.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "ml", Name: n, Users: []string{n}}))
		return user.Client
	}
	byRole := func(n string) *client.Client {
		forbid(n, `!(principal in Hizo::Role::"PipelineOwner")`)
		return asUser(n)
	}
	byIssuer := func(n string) *client.Client {
		c.Issuer, c.audience = issuertest.New(t), fmt.Sprintf("%s%x", hizov1.AudiencePrefix, c.Cluster.ID)
		c.issuer(&hizov1.Issuer{Name: n, Url: c.URL, Keys: c.JWKS()})
		c.workload("ml/" + n)
		c.bind(&hizov1.Binding{Name: "ml/" + n, Issuer: n, Workload: n, Match: match("repository", "org/model")})
		pipeline(n, n)
		return c.login(nil).Client
	}

	cases := []struct {
		name  string
		login func(string) *client.Client
		lose  func(string) // nil if the identity keeps its access
	}{
		{"user-disabled", asUser, func(n string) {
			must(admin.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: n}))
		}},
		{"workload-disabled", byPolicy, func(n string) {
			must(admin.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "ml/" + n}))
		}},
		{"stopped", byPipeline, func(n string) {
			must(admin.Identities().Stop(ctx, &hizov1.StopIdentityRequest{Principal: "workload/ml/" + n}))
		}},
		{"tokens-revoked", byPolicy, func(n string) {
			must(admin.Identities().RevokeTokens(ctx, &hizov1.RevokeTokensRequest{Principal: "workload/ml/" + n}))
		}},
		{"disallowed", asUser, func(n string) {
			must(admin.Pipelines().SetUsers(ctx,
				&hizov1.SetUsersRequest{Vault: "ml", Name: n, Users: []string{n}, Remove: true}))
		}},
		{"identity-removed", byPipeline, func(n string) {
			must(admin.Pipelines().SetIdentities(ctx,
				&hizov1.SetIdentitiesRequest{Vault: "ml", Name: n, Remove: []string{n}}))
		}},
		{"reference-removed", byPipeline, func(n string) {
			must(admin.Pipelines().SetVariables(ctx,
				&hizov1.SetVariablesRequest{Vault: "ml", Name: n, Unset: []string{"A"}}))
		}},
		{"pipeline-deleted", byPipeline, func(n string) {
			must(admin.Pipelines().DeletePipeline(ctx, &hizov1.DeletePipelineRequest{Vault: "ml", Name: n}))
		}},
		{"role-revoked", byRole, func(n string) {
			must(admin.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: "PipelineOwner", Name: n}))
		}},
		{"policy-deleted", byPolicy, func(n string) {
			must(admin.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "workload-" + n}))
		}},
		{"forbidden", byPipeline, func(n string) { forbid(n, "true") }},
		{"method-forbidden", byPipeline, func(n string) { forbid(n, `context.method == "secret-id"`) }},
		{"binding-changed", byIssuer, func(n string) {
			c.bind(&hizov1.Binding{Name: "ml/" + n, Issuer: n, Workload: n, Match: match("repository", "org/other")})
		}},
		{"binding-deleted", byIssuer, func(n string) {
			must(admin.Issuers().DeleteBinding(ctx, &hizov1.DeleteBindingRequest{Name: "ml/" + n}))
		}},
		{"issuer-deleted", byIssuer, func(n string) {
			must(admin.Issuers().DeleteIssuer(ctx, &hizov1.DeleteIssuerRequest{Name: n}))
		}},
		{"user-kept", byRole, nil},
		{"issuer-kept", byIssuer, nil},
		{"context-kept", func(n string) *client.Client {
			forbid(n, `context.method != "secret-id" || !(context has addr && context.addr.isLoopback())`)
			return byPolicy(n)
		}, nil},
	}
	asPipeline := func(n string) context.Context {
		return metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "ml/"+n)
	}
	register := func(as *client.Client, n string) error {
		return errorOf(as.Watches().RegisterConsumer(asPipeline(n), &hizov1.RegisterConsumerRequest{
			Id: "job", TtlSeconds: 86400, Uses: []*hizov1.ConsumerUse{{Vault: "ml", Path: n, Version: 1}},
		}))
	}
	waits := func(n string) (consumer, recipient bool) {
		r := must(admin.Rotations().Get(ctx, &hizov1.GetRotationRequest{Vault: "ml", Path: n}))
		listed := must(admin.Watches().ListConsumers(ctx, &hizov1.ListConsumersRequest{Vault: "ml", Path: n}))
		return len(r.GetLagging())+len(listed.GetConsumers()) > 0,
			slices.ContainsFunc(r.GetRecipients(), func(r *hizov1.Recipient) bool { return r.GetUntilUnix() != 0 })
	}
	awaitState := func(n string, state fsm.RotationState) {
		t.Helper()
		c.Await(fmt.Sprintf("rotation of %s in state %d", n, state), func() bool {
			r, _ := store.Rotation("ml", n)
			return r.Number == 1 && r.Attempt.State == state
		})
	}

	clients := map[string]*client.Client{}
	for _, k := range cases {
		n := k.name
		c.Put("ml", n, "password", "old")
		must(admin.Rotations().Set(ctx, &hizov1.SetRotationRequest{
			Vault: "ml", Path: n, Target: "generated", Options: map[string]string{"field": "password"},
			EverySeconds: 86400, WaitForConsumers: true,
		}))
		clients[n] = k.login(n)
		must(inject.Fetch(asPipeline(n), clients[n].Secrets(), inject.Request{
			References: []name.Reference{must(name.ParseReference("hizo://ml/" + n + "#password"))},
			Lifetime:   time.Hour,
		}))
		if err := register(clients[n], n); err != nil {
			t.Fatalf("%s: %v", n, err)
		}
		must(admin.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: n}))
	}
	for _, k := range cases {
		awaitState(k.name, fsm.RotationPromoted)
		if k.lose != nil {
			k.lose(k.name)
		}
	}
	for _, k := range cases {
		if k.lose != nil {
			awaitState(k.name, fsm.RotationIdle)
			if register(clients[k.name], k.name) == nil {
				t.Errorf("%s: the consumer can register again", k.name)
			}
		}
		if consumer, recipient := waits(k.name); consumer != (k.lose == nil) || recipient != (k.lose == nil) {
			t.Errorf("%s: listed as a consumer: %t, as a recipient with an expiry: %t", k.name, consumer, recipient)
		}
	}

	must(admin.Policies().DeletePolicy(ctx, &hizov1.DeletePolicyRequest{Name: "forbid-forbidden"}))
	c.Await("the consumer that has access again", func() bool { return len(store.Consumers("ml", "forbidden")) == 1 })
}

// A consumer that loses one of its secrets goes on counting for the others, with any later login.
func TestHeartbeatsOutliveTheLossOfOneSecret(t *testing.T) {
	t.Parallel()
	c, ctx := startNeighbors(t, 1), t.Context()
	c.Vault("ml")
	c.Put("ml", "a", "f", "x")
	c.Put("ml", "b", "f", "x")
	job, user := c.job("ml/job", "hizo://ml/a#f", "hizo://ml/b#f"), c.User("dana")
	must(c.Engineer.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "ml", Name: "job", Users: []string{"dana"}}))
	ctx = metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "ml/job")
	for _, as := range []*apitest.Session{job, user} {
		must(as.Watches().RegisterConsumer(ctx, &hizov1.RegisterConsumerRequest{Id: "run", Uses: []*hizov1.ConsumerUse{
			{Vault: "ml", Path: "a", Version: 1}, {Vault: "ml", Path: "b", Version: 1},
		}}))
	}
	store, user := c.Leader().Store(), c.Login("dana")
	for _, step := range []struct {
		unset, reason string
		left          int // consumers of ml/b
	}{{"V0", "", 2}, {"V1", hizov1.ReasonPermissionDenied, 0}} {
		must(c.Engineer.Pipelines().SetVariables(t.Context(),
			&hizov1.SetVariablesRequest{Vault: "ml", Name: "job", Unset: []string{step.unset}}))
		for _, as := range []*apitest.Session{job, user} {
			_, err := as.Watches().AckConsumer(ctx, &hizov1.AckConsumerRequest{Id: "run"})
			if (err == nil) != (step.reason == "") || err != nil && apitest.Reason(err) != step.reason {
				t.Errorf("heartbeat of %s without %s: %v", as.Principal, step.unset, err)
			}
		}
		c.Await("the review", func() bool {
			return len(store.Consumers("ml", "a")) == 0 && len(store.Consumers("ml", "b")) == step.left
		})
	}
}

// A consumer that logs in again while a secret is denied counts for that secret once it regains
// access. Until then, neither side learns anything about the other.
func TestConsumerRegainsASecretAfterANewLogin(t *testing.T) {
	t.Parallel()
	c, ctx := startNeighbors(t, 1), t.Context()
	c.Vault("ml")
	c.Vault("other")
	c.Put("ml", "own", "f", "x")
	share := func(path string) {
		must(c.Engineer.Vaults().AddShare(ctx, &hizov1.ShareRequest{Resource: "hizo://other/" + path, With: "ml"}))
	}
	uses := []*hizov1.ConsumerUse{{Vault: "ml", Path: "own", Version: 1}}
	for _, path := range []string{"back", "purged"} {
		c.Put("other", path, "f", "x")
		share(path)
		uses = append(uses, &hizov1.ConsumerUse{Vault: "other", Path: path, Version: 1})
	}
	c.job("ml/job", "hizo://ml/own#f", "hizo://other/back#f", "hizo://other/purged#f")
	user, store := c.User("dana"), c.Leader().Store()
	must(c.Engineer.Pipelines().SetUsers(ctx,
		&hizov1.SetUsersRequest{Vault: "ml", Name: "job", Users: []string{"dana"}}))
	asRun := metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "ml/job")
	must(user.Watches().RegisterConsumer(asRun, &hizov1.RegisterConsumerRequest{Id: "run", Uses: uses}))

	c.unshare("hizo://other/back", "ml")
	c.unshare("hizo://other/purged", "ml")
	must(c.Engineer.Secrets().Delete(ctx, &hizov1.ChangeVersionsRequest{Vault: "other", Path: "purged"}))
	c.Await("the review", func() bool { return len(store.ConsumersOf(user.Principal, 3)) == 1 })
	must(c.Engineer.Secrets().Purge(ctx, &hizov1.PurgeRequest{Vault: "other", Path: "purged"}))
	before, _ := store.Consumer(user.Principal, "run")
	must(c.Login("dana").Watches().AckConsumer(asRun, &hizov1.AckConsumerRequest{Id: "run"}))
	if got := store.ConsumersOf(user.Principal, 3); len(got) != 1 || got[0].Requester.SameLogin(before[0].Requester) {
		t.Fatalf("after a heartbeat with a new login, the consumer counts for %+v", got)
	}
	if kept, _ := store.Consumer(user.Principal, "run"); len(kept) != len(uses) {
		t.Fatalf("the consumer has kept %d of %d secrets", len(kept), len(uses))
	}
	share("back")
	c.Await("the consumer that has access again", func() bool { return len(store.Lagging("other", "back", 2)) == 1 })
}
