package api_test

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// ListInjectable and the corresponding watch show only the secrets that a pipeline or a policy
// grants.
func TestInjectableSecrets(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	for _, vault := range []string{"ml", "ml-2", "web"} {
		c.Vault(vault)
		for _, path := range []string{"a", "b", "c"} {
			c.Put(vault, path, "f", "x")
		}
	}
	c.Share("ml-2", "ml")
	c.Share("web", "ml")
	const injects = `(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource `
	train := c.Workload("ml/train", `permit `+injects+`in Hizo::Vault::"ml-2"); forbid `+injects+
		`== Hizo::Secret::"ml-2/b");
		permit `+injects+`== Hizo::Secret::"web/a");`)
	must(c.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: "ml", Name: "train", Identities: []string{"ml/train"},
	}))
	grant := func(ref string) {
		must(c.Engineer.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
			Vault: "ml", Name: "train", Set: []*hizov1.PipelineVariable{{Name: "A", Reference: ref}},
		}))
	}
	grant("hizo://ml/c#f")
	byPath := c.Workload("ml/eval",
		`permit (principal == Hizo::Workload::"ml/eval", action == Hizo::Action::"inject", resource) when { resource.path == "b" };`)
	for who, want := range map[*apitest.Session]string{
		train: "ml/c@1 ml-2/a@1 ml-2/c@1 web/a@1", byPath: "ml/b@1", c.Workload("ml/idle", ""): "",
	} {
		var got []string
		for after, more := "", true; more; more = after != "" {
			page, err := who.Secrets().ListInjectable(ctx, &hizov1.ListInjectableRequest{After: after, Limit: 1})
			must(nil, err)
			for _, s := range page.GetSecrets() {
				got = append(got, fmt.Sprintf("%s/%s@%d", s.GetVault(), s.GetPath(), s.GetVersion()))
			}
			if after = page.GetNext(); !strings.Contains(want, after) {
				t.Errorf("the cursor names %s", after)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %v, want %s", who.Principal, got, want)
		}
	}
	if _, err := c.User("bob").Secrets().ListInjectable(ctx,
		&hizov1.ListInjectableRequest{}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a person without a pipeline: %v", err)
	}

	next, stop := iter.Pull2(train.Watch(ctx, client.WatchConfig{Injectable: true}))
	defer stop()
	hears := func(kind client.ChangeKind, path string) {
		t.Helper()
		got, err, _ := next()
		for got.Kind == client.ChangeHeartbeat || got.Kind == client.ChangeReset && kind != got.Kind {
			got, err, _ = next()
		}
		if got.Kind != kind || got.Path != path {
			t.Fatalf("got %+v, %v; want %s %s", got, err, kind, path)
		}
	}
	hears(client.ChangeStart, "")
	c.Put("ml", "a", "f", "not granted")
	c.Put("ml-2", "b", "f", "forbidden")
	c.Put("ml", "c", "f", "granted")
	hears(client.ChangePut, "c")
	grant("hizo://ml/b#f")
	hears(client.ChangeReset, "")

	for _, note := range []string{"two\nlines", strings.Repeat("x", hizov1.MaxNote+1)} {
		uses := []*hizov1.ConsumerUse{{Vault: "ml", Path: "b", Version: 1, Note: note}}
		if _, err := train.Watches().RegisterConsumer(ctx,
			&hizov1.RegisterConsumerRequest{Id: "a", Uses: uses}); apitest.Reason(err) != hizov1.ReasonInvalid {
			t.Errorf("the note %q: %v", note, err)
		}
	}
}
