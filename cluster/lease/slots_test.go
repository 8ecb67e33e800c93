package lease

import (
	"context"
	"fmt"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

func TestServersWithoutCallsAreForgotten(t *testing.T) {
	e := New(Config{Users: map[string]target.Users{"kind": nil}})
	for i := range 100 {
		role := fsm.LeaseRole{Vault: "ml", Target: "kind", Server: fmt.Sprint("server", i)}
		err := e.call(t.Context(), role, Admin{}, func(ctx context.Context, _ target.Users) error {
			err := e.call(ctx, role, Admin{}, func(context.Context, target.Users) error { return nil })
			if e.slots["ml/"+role.Server] == nil {
				t.Error("a server is forgotten during a call")
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(e.slots) > 0 {
		t.Errorf("%d servers are remembered", len(e.slots))
	}
}
