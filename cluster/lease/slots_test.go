package lease

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

func TestServersWithoutCallsAreForgotten(t *testing.T) {
	e := New(Config{Users: map[string]target.Users{"kind": nil}})
	admin := Admin{allowed: outbound.Allowlist{Unrestricted: true}}
	for i := range 100 {
		role := fsm.LeaseRole{Vault: "ml", Target: "kind", Server: fmt.Sprint("server", i)}
		err := e.call(t.Context(), role, role.Vault, admin, func(ctx context.Context, _ target.Users) error {
			err := e.call(ctx, role, role.Vault, admin, func(context.Context, target.Users) error { return nil })
			if e.slots["calls/ml/"+role.Server] == nil {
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

func TestCallsOfADelegatedVaultShareOneLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(Config{Users: map[string]target.Users{"kind": nil}})
		var started atomic.Int64
		release := make(chan struct{})
		for i := range 100 {
			vault := []string{"a", "b"}[i%2]
			role := fsm.LeaseRole{Vault: vault, Target: "kind", Server: fmt.Sprint("server", i)}
			go func() {
				admin := Admin{allowed: outbound.Allowlist{Vault: vault}}
				_ = e.call(t.Context(), role, role.Vault, admin, func(context.Context, target.Users) error {
					started.Add(1)
					<-release
					return nil
				})
			}()
		}
		synctest.Wait()
		if n := started.Load(); n != 16 {
			t.Errorf("two vaults run %d calls, want 8 each", n)
		}
		close(release)
		synctest.Wait()
		if n := started.Load(); n != 100 {
			t.Errorf("only %d calls ran", n)
		}
	})
}
