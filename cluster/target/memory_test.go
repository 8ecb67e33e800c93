package target

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/hizo/hizo/transport/outbound"
)

func TestCallsShareTheirMemory(t *testing.T) {
	inVault := func(vault string) context.Context {
		return outbound.WithAllowlist(t.Context(), outbound.Allowlist{Vault: vault})
	}
	// hold runs f during a call that has reserved the size, and reports whether that call failed.
	hold := func(ctx context.Context, owner string, size int, f func()) bool {
		return Call(ctx, "kind", owner, func(ctx context.Context) error {
			for range size / minReservation {
				_ = Reserve(ctx, minReservation) // the call must fail even if its target ignores the error
			}
			f()
			return nil
		}) != nil
	}
	check := func(what string, failed, want bool) {
		t.Helper()
		if failed != want {
			t.Errorf("%s: failed is %t", what, failed)
		}
	}
	nothing := func() {}
	check("too much", hold(t.Context(), "x", maxMemoryEach+minReservation, nothing), true)
	check("all that a vault can have", hold(inVault("a"), "x", maxMemoryEach, func() {
		check("another server of the vault", hold(inVault("a"), "y", minReservation, nothing), true)
		check("another vault", hold(inVault("b"), "x", minReservation, nothing), false)
	}), false)
	check("the owner that holds most of a full pool", hold(t.Context(), "x", maxMemoryEach, func() {
		hold(t.Context(), "y", maxMemory-maxMemoryEach-minReservation, func() {
			check("a small call", hold(t.Context(), "z", 2*minReservation, nothing), false)
		})
	}), true)

	var returned context.Context
	if Call(t.Context(), "kind", "x", func(ctx context.Context) error {
		returned = ctx
		panic(Reserve(ctx, 1))
	}) == nil {
		t.Error("a call that panicked has succeeded")
	}
	if Reserve(returned, 2*minReservation) == nil || memory.Used() != 0 {
		t.Errorf("%d bytes are reserved after all calls have returned", memory.Used())
	}
}

func TestListsAreBounded(t *testing.T) {
	for n, want := range map[int]string{maxListEntries: "<nil>", maxListEntries + 1: "more than 1000 entries"} {
		o := ReadOptions(map[string]string{"host": "a" + strings.Repeat(",a", n-1)})
		if got := o.Addresses("host", Address{Port: 1}); len(got) != maxListEntries ||
			!strings.Contains(fmt.Sprint(o.Err()), want) {
			t.Errorf("%d entries: got %d, %v", n, len(got), o.Err())
		}
	}
}

// MemoryLimit is the memory that the calls of one owner can reserve, in bytes.
const MemoryLimit = maxMemoryEach
