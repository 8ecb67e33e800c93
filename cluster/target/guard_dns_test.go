package target

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// While DNS hangs, a member stays blocked, and the check leaves time to connect to others.
func TestMembersAreKnownWhileDNSHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		want := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		resolveMember(ctx, "n1.test", func(context.Context, string) ([]netip.Addr, error) { return want, nil })
		got := resolveMember(ctx, "n1.test", func(ctx context.Context, _ string) ([]netip.Addr, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if !slices.Equal(got, want) || ctx.Err() != nil {
			t.Errorf("got %v; the dial's context: %v", got, ctx.Err())
		}
	})
}
