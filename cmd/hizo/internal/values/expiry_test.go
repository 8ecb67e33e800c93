package values_test

import (
	"context"
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
)

// Access can end by the mere passing of time, without any write. A running job must notice.
func TestExpiryReachesRunningJobs(t *testing.T) {
	// Access ends now by this machine's clock, and in three minutes by the cluster's clock.
	clock, end := &clustertest.Clock{}, time.Now()
	clock.Advance(-3 * time.Minute)
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	const ref = "hizo://ml/db#password"
	pipelines, sources, clients := c.Engineer.Pipelines(), map[string]*values.Cluster{}, map[string]*client.Client{}
	for _, tc := range []struct {
		name, effect, action string // the policy for the workload, if any
		reference            string // the pipeline's variable; encrypted if empty
		expires              time.Time
		supplied, oldKey     bool
	}{
		{name: "permit", effect: "permit", action: "inject"}, // has no pipeline
		{name: "forbid-inject", effect: "forbid", action: "inject", reference: ref},
		{name: "forbid-open", effect: "forbid", action: "open", expires: end.Add(time.Hour)},
		{name: "stored", expires: end},
		{name: "supplied", expires: end, supplied: true},
		{name: "old-key", expires: end.Add(time.Hour), oldKey: true, supplied: true},
	} {
		policy := ""
		if tc.effect != "" {
			policy = fmt.Sprintf(`%s(principal == Hizo::Workload::"ml/%s", action == Hizo::Action::%q, resource)
				%s { context.time < datetime(%q) };`, tc.effect, tc.name, tc.action,
				map[string]string{"permit": "when", "forbid": "unless"}[tc.effect], end.UTC().Format(time.RFC3339))
		}
		clients[tc.name] = c.Workload("ml/"+tc.name, policy).Client
		job, own := values.Job{Pipeline: tc.effect != "permit"}, ref
		if job.Pipeline {
			must(pipelines.CreatePipeline(ctx,
				&hizov1.CreatePipelineRequest{Vault: "ml", Name: tc.name, Identities: []string{tc.name}}))
			variable := &hizov1.PipelineVariable{Name: "V", Reference: tc.reference}
			if tc.reference == "" {
				file, err := pipelines.GetPipelineKey(ctx, &hizov1.GetPipelineKeyRequest{Vault: "ml", Name: tc.name})
				must(nil, err)
				key, err := encryptedvar.ParseKey(file.GetFile())
				must(nil, err)
				v, err := encryptedvar.New(key.Public, key.Target("V"), tc.expires.Unix(), secret.New([]byte("x")))
				must(nil, err)
				if own = v.Text(); !tc.supplied {
					variable.Encrypted = own
				}
			}
			must(pipelines.SetVariables(ctx,
				&hizov1.SetVariablesRequest{Vault: "ml", Name: tc.name, Set: []*hizov1.PipelineVariable{variable}}))
		}
		if tc.oldKey {
			must(pipelines.RotatePipelineKey(ctx,
				&hizov1.RotatePipelineKeyRequest{Vault: "ml", Name: tc.name, KeepSeconds: 180}))
		}
		if tc.supplied || !job.Pipeline {
			want, err := values.ParseWant("V", own)
			must(nil, err)
			job.Wants = append(job.Wants, want)
		}
		sources[tc.name] = values.NewCluster(job, clients[tc.name], t.Logf)
	}
	for _, src := range sources {
		defer src.Close(ctx)
		must(src.Fetch(ctx))
		must(nil, src.Await(ctx)) // the first event is the start of the pipeline watch
	}
	watch := func(name string, cfg client.WatchConfig) func() client.Change {
		next, stop := iter.Pull2(clients[name].Watch(ctx, cfg))
		t.Cleanup(stop)
		return func() client.Change {
			change, _, _ := next()
			return change
		}
	}
	// The agent caches secrets on demand and AWS keys until the watch of injectable secrets resets.
	onDemand := watch("permit", client.WatchConfig{Injectable: true})
	onDemand()
	cursor := watch("forbid-inject", client.WatchConfig{Pipeline: true})().Cursor

	clock.Advance(4 * time.Minute)
	if got := onDemand().Kind; got != client.ChangeReset {
		t.Errorf("the watch of injectable secrets reports %q", got)
	}
	resumed := watch("forbid-inject", client.WatchConfig{Pipeline: true, Cursor: cursor})
	if got := resumed().Kind; got != client.ChangeReset {
		t.Errorf("a watch that resumes after the expiry reports %q", got)
	}
	for name, src := range sources {
		ctx, stop := context.WithCancel(ctx)
		var denial error
		for set := range values.Follow(ctx, src, false, t.Logf) {
			if set.Denied != nil {
				denial = set.Denied
				stop()
			}
		}
		if stop(); !client.IsReason(denial, hizov1.ReasonPermissionDenied) {
			t.Errorf("%s: the value stays in use: %v", name, denial)
		}
	}
}
