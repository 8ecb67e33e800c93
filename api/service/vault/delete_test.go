package vault

import (
	"testing"

	"github.com/hizo/hizo/fsm"
)

func TestEveryContentHasARemoval(t *testing.T) {
	for _, kind := range fsm.ContentKinds {
		if removals[kind].command == "" {
			t.Errorf("no command removes a %s", kind)
		}
	}
}
