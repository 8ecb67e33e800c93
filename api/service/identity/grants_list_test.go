package identity

import (
	"maps"
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
)

func TestEveryKindOfGrantIsDescribed(t *testing.T) {
	if got, want := slices.Sorted(maps.Keys(describers)), fsm.GrantKinds(); !slices.Equal(got, want) {
		t.Errorf("ListGrants describes %q, but the stored kinds of grants are %q", got, want)
	}
}
