package overview

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/api/internal/attention"
)

func TestOneVaultCannotHideTheItemsOfAnother(t *testing.T) {
	var items []*attention.Item
	for i := range 2 * maxItemsPerKind {
		items = append(items, &attention.Item{Kind: "rotation.failing", Name: fmt.Sprint("a/db", i), Failing: true})
	}
	items = append(items, &attention.Item{Kind: "rotation.failing", Name: "b/db", Failing: true})
	got := selectItems(items)
	if len(got) != maxItemsPerKind || got[0].Name != "a/db0" || got[len(got)-1].Name != "b/db" {
		t.Errorf("got %v, want %d items from a/db0 to b/db", got, maxItemsPerKind)
	}
}
