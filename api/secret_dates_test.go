package api_test

import (
	"slices"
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
