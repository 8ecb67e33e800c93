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
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// neighbors is a cluster for tests of what one team sees of another in audit queries, the status
// and watches.
type neighbors struct {
	*apitest.Cluster
	t *testing.T
}

// startNeighbors starts a cluster. If `nodes` is 0, it has three nodes only in integration tests.
func startNeighbors(t *testing.T, nodes int) neighbors {
	return neighbors{apitest.StartAny(t, apitest.Options{Options: clustertest.Options{Nodes: nodes}}), t}
}

// job creates a workload and a pipeline that are both named VAULT/NAME, with one variable for each
// reference.
func (c neighbors) job(n string, references ...string) *apitest.Session {
	vault, rest, _ := strings.Cut(n, "/")
	job, set := c.Workload(n, ""), &hizov1.SetVariablesRequest{Vault: vault, Name: rest}
	must(c.Engineer.Pipelines().CreatePipeline(c.t.Context(),
		&hizov1.CreatePipelineRequest{Vault: vault, Name: rest, Identities: []string{n}}))
	for i, reference := range references {
		set.Set = append(set.Set, &hizov1.PipelineVariable{Name: fmt.Sprint("V", i), Reference: reference})
	}
	must(c.Engineer.Pipelines().SetVariables(c.t.Context(), set))
	return job
}

func (c neighbors) run(job *apitest.Session) {
	must(inject.Fetch(c.t.Context(), job.Secrets(), inject.Request{Pipeline: true}))
}

func (c neighbors) unshare(resource, with string) {
	must(c.Engineer.Vaults().RemoveShare(c.t.Context(), &hizov1.ShareRequest{Resource: resource, With: with}))
}

// stream opens a watch on a node, and receives its first message. The watch fails after 30 seconds.
func (c neighbors) stream(
	ctx context.Context, as *apitest.Session, node string, req *hizov1.WatchRequest,
) hizov1.WatchService_WatchClient {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	c.t.Cleanup(cancel)
	stream := must(at(c.t, c.Cluster, as, node).Watches().Watch(ctx, req))
	must(stream.Recv())
	return stream
}

// nextOfWatch describes the next message of a watch that is not a heartbeat, or its error.
func nextOfWatch(stream hizov1.WatchService_WatchClient) string {
	for {
		switch m, err := stream.Recv(); {
		case err != nil:
			return why(err)
		case m.GetPosition().GetResync():
			return "resync"
		case len(m.GetEvents()) > 0:
			return strings.Join(texts(m.GetEvents()), ", ")
		}
	}
}

func watchOf(vault, path string) *hizov1.WatchRequest {
	return &hizov1.WatchRequest{Filters: []*hizov1.WatchRequest_Filter{{Vault: vault, Path: path, Prefix: path == ""}}}
}

// A team's audit queries return the same results before and after another team creates and uses its
// own objects. The team's vault is named "workload", so that the names of its objects look like
// principal names.
func TestAuditQueriesOfATeam(t *testing.T) {
	t.Parallel()
	const own = "workload"
	c, ctx := startNeighbors(t, 1), t.Context()
	lena, bert := c.Team(own, "lena"), c.Team("b", "bert")
	c.Team("user", "ulla")
	c.Grant("SecurityEngineer", "lena", "user")
	c.Put(own, "b/job", "password", "x")
	c.run(c.job(own+"/train", "hizo://"+own+"/b/job#password"))
	who := func(req *hizov1.WhoRequest) string {
		out, err := lena.Audit().Who(ctx, req)
		return fmt.Sprint(out, err)
	}
	what := func(principal string) string {
		out, err := lena.Audit().What(ctx, &hizov1.WhatRequest{Principal: principal})
		return fmt.Sprint(out, err)
	}
	ask := func() (results []string) {
		for _, resource := range []string{"b/db", "b/dc", "b/job", own + "/db", own + "/b/job"} {
			results = append(results, who(&hizov1.WhoRequest{Resource: resource, Limit: 1}),
				who(&hizov1.WhoRequest{Resource: resource, Version: 7}),
				who(&hizov1.WhoRequest{Resource: resource, Field: "passwor"}))
		}
		for _, principal := range []string{
			"workload/b/job", "workload/b/jov", "workload/b/", "workload/job", "b/job", "job", "user/bert", "bert",
			"user/zeldo", "workload/" + own + "/job", "workload/" + own + "/train",
		} {
			results = append(results, what(principal),
				who(&hizov1.WhoRequest{Resource: own + "/b/job", Principal: principal}))
		}
		return results
	}
	before := ask()
	c.Put("b", "db", "password", "x")
	job := c.job("b/job", "hizo://b/db#password")
	c.run(job)
	c.User("zelda")
	must(bert.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "b", Path: "db", Reason: "test"}))
	for i, got := range ask() {
		if got != before[i] {
			t.Errorf("query %d gave\n%s\nand now gives\n%s", i, before[i], got)
		}
	}

	has := func(got string, want ...string) {
		t.Helper()
		for _, text := range want {
			if rest, absent := strings.CutPrefix(text, "!"); strings.Contains(got, rest) == absent {
				t.Errorf("want %q in %s", text, got)
			}
		}
	}
	train := "workload/" + own + "/train"
	has(who(&hizov1.WhoRequest{Resource: own + "/b/job"}), train, "!client_address")
	has(what(train), "the current version")
	has(what(own+"/train"), "did you mean", train)
	has(what("trian"), train)
	has(fmt.Sprint(lena.Audit().Search(ctx, &hizov1.SearchRequest{})), "permission denied")
	has(fmt.Sprint(lena.Audit().What(ctx, &hizov1.WhatRequest{Principal: train, Claim: "a=b"})), "permission denied")

	// Both teams see that the workload received the shared value. Only the team that owns the
	// secret sees what happened to the value afterward, such as being replaced.
	c.Share("hizo://b/db", own)
	c.run(c.job(own+"/eval", "hizo://b/db#password"))
	has(fmt.Sprint(bert.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "b/db", Principal: "workload/" + own + "/eval"})),
		"inject", "!detail")
	used := what("workload/" + own + "/eval")
	// A team sees the values that a user received through the team's pipelines, but not those that
	// the user received elsewhere.
	for _, pipeline := range []string{"b/job", own + "/eval"} {
		vault, rest, _ := strings.Cut(pipeline, "/")
		must(c.Engineer.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: vault, Name: rest, Users: []string{"bert"}}))
		has(what("user/bert"), "!b/db")
		must(inject.Fetch(metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, pipeline), bert.Secrets(), inject.Request{Pipeline: true}))
	}
	has(what("user/bert"), "b/db", "shared by the vault b")
	c.Put("b", "db", "password", "y")
	has(what("workload/"+own+"/eval"), used, "b/db", "shared by the vault b")
}

func TestStatusOfATeam(t *testing.T) {
	t.Parallel()
	c, ctx := startNeighbors(t, 1), t.Context()
	lena, owner, writer := c.Team("a", "lena"), c.User("olga"), c.User("will")
	c.Grant("PipelineOwner", "olga", "a")
	c.Grant("Writer", "will", "a")
	c.Team("b", "bert")
	pause := func(vault, path string) {
		c.Put(vault, path, "password", "x")
		for _, body := range []fsm.Body{
			&fsm.RotationSet{Rotation: fsm.Rotation{Vault: vault, Path: path, Target: "generated", Every: 1 << 40}},
			&fsm.RotationPause{Vault: vault, Path: path, Paused: true},
		} {
			if r := must(c.Leader().Propose(ctx, fsm.Command{
				Principal: "user/alice", Body: body, Audits: []fsm.Audit{{Action: "fill", Decision: fsm.Allowed}},
			})); r.Code != fsm.CodeOK {
				t.Fatalf("%T: %v", body, r.Code)
			}
		}
	}
	pause("a", "db")
	c.Put("b", "key", "password", "x")
	c.Share("hizo://b/key", "a")
	c.job("a/train", "hizo://b/key#password")
	c.unshare("hizo://b/key", "a")
	// A group is never disabled, so this pipeline needs no attention.
	must(lena.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "a", Name: "eval"}))
	must(lena.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "a", Name: "eval", Users: []string{"group/ml"}}))

	status := func(as *apitest.Session) (items string, out *hizov1.GetOverviewResponse) {
		out = must(as.Overview().GetOverview(ctx, &hizov1.GetOverviewRequest{}))
		for _, item := range out.Items {
			items += item.Name + ": " + item.Text + " "
		}
		return fmt.Sprint(items, out.Checked, out.Unavailable, out.Omitted), out
	}
	const unshared = "a/train: Every run is denied: the variable V0 refers to " +
		"something in another vault that is not shared. "
	check := func(when string) {
		for as, want := range map[*apitest.Session]string{
			lena:   unshared + "a/db: The rotation is paused. [rotation pipeline vault secret] [] 0",
			owner:  unshared + "[pipeline] [] 0",
			writer: "[secret] [] 0",
		} {
			if got, _ := status(as); got != want {
				t.Errorf("%s, %s sees %q, want %q", when, as.Principal, got, want)
			}
		}
	}
	check("at first")
	must(c.Engineer.Secrets().Delete(ctx, &hizov1.ChangeVersionsRequest{Vault: "b", Path: "key", Versions: []uint32{1}}))
	for i := range 21 {
		pause("b", fmt.Sprint("db", i))
	}
	c.job("b/job", "hizo://b/missing#password")
	check("with problems in b")
	if got, out := status(c.User("audrey", "Auditor")); out.Omitted != 2 || !strings.Contains(got, "b/job") {
		t.Errorf("an Auditor sees %s", got)
	}
}

func TestFindShowsAWriterItsFolders(t *testing.T) {
	t.Parallel()
	c := startNeighbors(t, 1)
	c.Vault("a")
	writer := c.User("will")
	for _, path := range []string{"keys", "keys/old", "tokens"} {
		must(c.Engineer.Identities().GrantRole(t.Context(),
			&hizov1.RoleRequest{Role: "Writer", Name: "will", Vault: "a", Path: path}))
	}
	for _, path := range []string{"db", "keys/new", "keys/old/1", "keys2/x", "tokens/hf"} {
		c.Put("a", path, "f", "x")
	}
	var got []string
	found := must(writer.Overview().Find(t.Context(), &hizov1.FindRequest{}))
	for _, item := range found.Items {
		got = append(got, item.Name)
	}
	if !slices.Equal(got, []string{"a/keys/new", "a/keys/old/1", "a/tokens/hf"}) || len(found.ClosedVaults) > 0 {
		t.Errorf("found %q, and not %q", got, found.ClosedVaults)
	}
}

// On every node, a watch closes or resyncs when a share or a vault role that gave it access is
// removed. The removal alone is enough to wake the watch.
func TestPath16_WatchesEndWithTheShareOrRole(t *testing.T) {
	t.Parallel()
	c, ctx := startNeighbors(t, 0), t.Context()
	lena, user := c.Team("a", "lena"), c.User("uma")
	c.Team("b", "bert")
	c.Put("b", "db", "password", "x")
	c.Share("hizo://b/db", "a")
	c.Vault("whole")
	c.Share("hizo://whole", "a")
	job := c.job("a/train", "hizo://b/db#password")
	must(lena.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "a", Name: "train", Users: []string{"uma"}}))
	const permit = `permit (principal == Hizo::Workload::"a/agent",
		action in [Hizo::Action::"inject", Hizo::Action::"watch"], resource in Hizo::Vault::`
	agent := c.Workload("a/agent", permit+`"b");`+permit+`"whole");`)
	asRun := metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "a/train")
	const denied = hizov1.ReasonPermissionDenied
	injectable, pipeline := &hizov1.WatchRequest{Injectable: true}, &hizov1.WatchRequest{Pipeline: true}
	watches := []struct {
		ctx  context.Context
		as   *apitest.Session
		req  *hizov1.WatchRequest
		want string
	}{
		{ctx, job, watchOf("b", "db"), denied}, {asRun, user, watchOf("b", "db"), denied},
		{ctx, agent, watchOf("b", "db"), denied}, {ctx, agent, watchOf("whole", ""), denied},
		{ctx, job, injectable, "resync"}, {asRun, user, injectable, "resync"}, {ctx, agent, injectable, "resync"},
		{ctx, job, pipeline, "resync"}, {asRun, user, pipeline, "resync"},
		{ctx, lena, watchOf("a", ""), denied}, {ctx, lena, watchOf("a", "db"), denied},
	}
	caughtUp(c.Cluster)
	var streams []hizov1.WatchService_WatchClient
	for _, n := range c.Nodes {
		for _, w := range watches {
			streams = append(streams, c.stream(w.ctx, w.as, n.ID, w.req))
		}
	}
	// Sharing a whole vault does not reveal the names of its pipelines.
	must(c.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{Vault: "whole", Name: "private"}))
	c.Put("whole", "db", "password", "x")
	for i, stream := range streams {
		if w := watches[i%len(watches)]; w.as == agent && (w.req.Injectable || w.req.Filters[0].Prefix) {
			if got := nextOfWatch(stream); got != "put whole/db@1" {
				t.Errorf("watch %d: %s", i, got)
			}
		}
	}
	c.unshare("hizo://b/db", "a")
	c.unshare("hizo://whole", "a")
	check := func(ofRole bool) {
		for i, stream := range streams {
			if w := watches[i%len(watches)]; (w.as == lena) == ofRole {
				if got := nextOfWatch(stream); got != w.want {
					t.Errorf("watch %v of %s on node %d: %s, want %s", w.req, w.as.Principal, i/len(watches), got, w.want)
				}
			}
		}
	}
	check(false)
	must(c.Engineer.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: "lena", Vault: "a"}))
	check(true)
}

// A watch of the injectable secrets reacts to changes of the shares that affect its caller. It
// ignores all other changes in the sharing vault.
func TestInjectableWatchFollowsShares(t *testing.T) {
	t.Parallel()
	c := startNeighbors(t, 1)
	c.Team("b", "bert")
	agent := c.Workload("a/agent", `permit (principal == Hizo::Workload::"a/agent", action == Hizo::Action::"inject",
		resource == Hizo::Secret::"b/db");`)
	stream := c.stream(t.Context(), agent, c.Leader().ID, &hizov1.WatchRequest{Injectable: true})
	c.Put("b", "db", "password", "not shared yet")
	c.Share("hizo://b/db", "a")
	if got := nextOfWatch(stream); got != "resync" {
		t.Fatalf("after the share: %s", got)
	}
	c.Grant("Writer", "bert", "b")
	c.Put("b", "other", "password", "x")
	c.Share("hizo://b/other", "a")
	c.Put("b", "other", "password", "x")
	c.Put("b", "db", "password", "x")
	if got := nextOfWatch(stream); got != "put b/db@2" {
		t.Errorf("after other changes in b: %s", got)
	}
}

// A share that no pipeline or policy scope asks for gives a workload nothing, and does not disturb its
// watch. Explain and Who agree.
func TestUnsolicitedShareHasNoEffect(t *testing.T) {
	t.Parallel()
	c, ctx := startNeighbors(t, 1), t.Context()
	agent := c.Workload("a/agent", `permit (principal == Hizo::Workload::"a/agent", action, resource);
		permit (principal is Hizo::Workload in Hizo::Vault::"b", action, resource in Hizo::Vault::"b");`)
	c.Team("b", "bert")
	c.Put("b", "db", "password", "x")
	stream := c.stream(ctx, agent, c.Leader().ID, &hizov1.WatchRequest{Injectable: true})
	for i, shared := range []string{"hizo://b/db", "hizo://b"} {
		c.Share(shared, "a")
		c.Put("b", "db", "password", "x")
		c.Put("a", "db", "password", "x")
		if got := nextOfWatch(stream); got != fmt.Sprint("put a/db@", i+1) {
			t.Errorf("%s: the watch got %s", shared, got)
		}
		if got := must(agent.Secrets().ListInjectable(ctx, &hizov1.ListInjectableRequest{})); len(got.Secrets) != 1 {
			t.Errorf("%s: listed %v", shared, got)
		}
		_, err := agent.Secrets().Inject(ctx,
			&hizov1.InjectRequest{Whole: &hizov1.InjectRequest_Whole{Vault: "b", Path: "db", Describe: true}})
		if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s: inject: %v", shared, err)
		}
		explained := must(c.Engineer.Policies().Explain(ctx,
			&hizov1.ExplainRequest{Principal: agent.Principal, Action: "inject", Resource: "b/db"}))
		if explained.GetAllowed() || !strings.Contains(explained.String(), "only in the workload's own vault") {
			t.Errorf("%s: explained as %v", shared, explained)
		}
		for _, path := range must(c.Engineer.Policies().Who(ctx, &hizov1.WhoCanRequest{Resource: "b/db"})).GetPaths() {
			if path.GetPrincipal() == agent.Principal {
				t.Errorf("%s: who lists %v", shared, path)
			}
		}
		c.unshare(shared, "a")
	}
}

func TestPath16_ConsumersStopDelayingARotation(t *testing.T) {
	t.Parallel()
	c, ctx := neighbors{startRotating(t, 1), t}, t.Context()
	c.Team("a", "lena")
	c.Share("hizo://ml/key", "a")
	job, user := c.job("a/train", "hizo://ml/key#password"), c.User("uma")
	must(c.Engineer.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "a", Name: "train", Users: []string{"uma"}}))
	asRun := metadata.AppendToOutgoingContext(ctx, hizov1.MetaPipeline, "a/train")
	for _, as := range []*client.Client{job.Client, user.Client} {
		must(as.Watches().RegisterConsumer(asRun, &hizov1.RegisterConsumerRequest{
			Id: "job", TtlSeconds: 86400, Uses: []*hizov1.ConsumerUse{{Vault: "ml", Path: "key", Version: 1}},
		}))
		must(inject.Fetch(asRun, as.Secrets(), inject.Request{Pipeline: true, Lifetime: time.Hour}))
	}
	must(c.Engineer.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "key"}))
	store := c.Leader().Store()
	await := func(state fsm.RotationState, lagging int) {
		c.Await(fmt.Sprintf("state %d with %d lagging consumers", state, lagging), func() bool {
			r, _ := store.Rotation("ml", "key")
			return r.Number == 1 && r.Attempt.State == state && len(store.Lagging("ml", "key", 2)) == lagging
		})
	}
	await(fsm.RotationPromoted, 2)
	c.unshare("hizo://ml/key", "a")
	await(fsm.RotationIdle, 0)
}

// A team lead chooses group names, and other people paste the suggested commands into a shell. So
// the commands must quote those names.
func TestSuggestedCommandsQuoteGroups(t *testing.T) {
	t.Parallel()
	c, ctx := startNeighbors(t, 1), t.Context()
	lena := c.Team("a", "lena")
	c.Put("a", "db", "password", "x")
	c.job("a/job", "hizo://a/db#password")
	const group = "group/two words"
	must(lena.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "Writer", Name: group, Vault: "a"}))
	must(lena.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{Vault: "a", Name: "job", Users: []string{group}}))
	quoted := 0
	for _, path := range must(c.Engineer.Policies().Who(ctx, &hizov1.WhoCanRequest{Resource: "a/db"})).GetPaths() {
		if strings.Contains(path.GetRevokeCommand(), "'"+group+"'") {
			quoted++
		}
	}
	if quoted != 2 {
		t.Errorf("%d commands quote the group, want 2", quoted)
	}
}

func TestLeadCannotExplainClusterActions(t *testing.T) {
	t.Parallel()
	c := startNeighbors(t, 1)
	c.User("bob", "Auditor")
	_, err := c.Team("a", "lena").Policies().Explain(t.Context(),
		&hizov1.ExplainRequest{Principal: "user/bob", Action: "audit.read", Resource: "workload/a/x"})
	if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("got %v", err)
	}
}
