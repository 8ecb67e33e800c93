package api_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
)

func putExpired(t *testing.T, by *apitest.Session, vault, path string, expires int64) {
	t.Helper()
	if _, err := by.Secrets().Put(t.Context(), &hizov1.PutRequest{
		Vault: vault, Path: path, Fields: map[string][]byte{"key": []byte("value")}, ExpiresUnix: expires,
	}); err != nil {
		t.Fatal(err)
	}
}

// If a correct guess kept a field's dates, a Writer could confirm it.
func TestDatesDoNotConfirmAGuess(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	c.Vault("ml")
	writer := c.User("wanda")
	c.Grant("Writer", "user/wanda", "ml")
	putExpired(t, c.Engineer, "ml", "app", 1)
	for _, step := range []struct {
		by      *apitest.Session
		expires int64
	}{{c.Engineer, 1}, {writer, 0}} {
		putExpired(t, step.by, "ml", "app", 0)
		got, err := writer.Secrets().Versions(t.Context(), &hizov1.VersionsRequest{Vault: "ml", Path: "app"})
		if err != nil || got.GetSummary().GetExpiresUnix() != step.expires {
			t.Errorf("%v, %v, want the expiry date %d", got.GetSummary(), err, step.expires)
		}
	}
}

func TestOverviewShowsOnlyListableSecrets(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	lead, writer := c.Team("a", "lena"), c.User("wanda")
	c.Vault("b")
	if _, err := c.Engineer.Identities().GrantRole(t.Context(),
		&hizov1.RoleRequest{Role: "Writer", Name: "user/wanda", Vault: "a", Path: "keys"}); err != nil {
		t.Fatal(err)
	}
	putExpired(t, lead, "a", "keys/x", 1)
	putExpired(t, lead, "a", "other", 1)
	putExpired(t, lead, "a", "fine", 0)
	putExpired(t, c.Engineer, "b", "x", 1)
	for who, want := range map[*apitest.Session][]string{
		c.Engineer: {"a/keys/x", "a/other", "b/x"}, lead: {"a/keys/x", "a/other"}, writer: {"a/keys/x"},
		c.User("otto", "Operator"): nil,
	} {
		overview, err := who.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		var got []string
		for _, item := range overview.GetItems() {
			if item.Kind == string(hizov1.SecretExpired) && !item.Failing {
				got = append(got, item.Name)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%q, %v, want %q", got, err, want)
		}
	}
}

func TestSharedUpstreamHidesTheDatesOfItsSecret(t *testing.T) {
	t.Parallel()
	c, ctx := apitest.StartAny(t, apitest.Options{}), t.Context()
	leads := map[string]*apitest.Session{"a": c.Team("a", "anna"), "b": c.Engineer}
	c.Vault("b")
	must(c.Engineer.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: "b", Path: "db", ExpiresUnix: 1,
		Fields: map[string][]byte{"username": []byte("app"), "password": []byte("value")},
	}))
	must(c.Engineer.Upstreams().PutUpstream(ctx, &hizov1.PutUpstreamRequest{
		Vault: "b", Name: "db", Kind: "postgresql", Secret: "b/db",
		Options: map[string]string{"host": "db.example", "database": "x"},
	}))
	c.Share("hizo-connect://b/db", "a")
	for vault, want := range map[string]string{"a": "", "b": "expired"} {
		c.Workload(vault+"/job", "")
		pipelines := leads[vault].Pipelines()
		must(pipelines.CreatePipeline(ctx,
			&hizov1.CreatePipelineRequest{Vault: vault, Name: "job", Identities: []string{vault + "/job"}}))
		must(pipelines.SetVariables(ctx, &hizov1.SetVariablesRequest{
			Vault: vault, Name: "job", Set: []*hizov1.PipelineVariable{{Name: "DB", Reference: "hizo-connect://b/db"}},
		}))
		got := must(pipelines.Check(ctx, &hizov1.CheckPipelineRequest{Vault: vault, Name: "job"})).GetVariables()[0]
		if got.GetVerdict() != "gets" || got.GetDue() != want || want == "" && strings.Contains(got.GetWhy(), "expire") {
			t.Errorf("vault %s: got %v, want due %q", vault, got, want)
		}
	}
}
