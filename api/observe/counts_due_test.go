package observe

import (
	"maps"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
)

func TestCountDue(t *testing.T) {
	const day = 86_400
	c := apitest.StartAny(t, apitest.Options{})
	c.Vault("ml")
	store := c.Leader().Store()
	now := store.Time() / 1000
	for path, expires := range map[string]int64{"a": 0, "b": now + 20*day, "c": now + 200*day} {
		if _, err := c.Engineer.Secrets().Put(t.Context(), &hizov1.PutRequest{
			Vault: "ml", Path: path, Fields: map[string][]byte{"key": nil}, ExpiresUnix: expires,
		}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.Engineer.Vaults().SetMaxAge(t.Context(),
		&hizov1.SetMaxAgeRequest{Name: "ml", MaxAgeSeconds: 50 * day}); err != nil {
		t.Fatal(err)
	}
	for days, want := range map[int64]map[string]int{
		1:   {"expired": 0, "old": 0, "soon": 1, "unused": 0},
		100: {"expired": 1, "old": 2, "soon": 0, "unused": 3},
	} {
		if got := countDue(store, (now+days*day)*1000); !maps.Equal(got, want) {
			t.Errorf("after %d days: %v, want %v", days, got, want)
		}
	}
}
