package watch

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
)

// From any cursor, readVaults returns the same events for the requested vaults as the store does.
// Some vaults have fewer events than the hub keeps per vault, and some have more.
func TestReadVaultsAgreesWithTheStore(t *testing.T) {
	n, random := newHistory(t).begin(), rand.New(rand.NewPCG(1, 2))
	vaults, versions := []string{"ml", "ml", "ml", "ml", "a", "a", "b", "c", "d", "e", "f"}, map[string]uint32{}
	for _, vault := range slices.Compact(slices.Clone(vaults))[1:] {
		n.apply(n.Entry(n.Vault(vault)))
	}
	put := func(count int) {
		for range count {
			vault := vaults[random.IntN(len(vaults))]
			versions[vault]++
			n.apply(n.Entry(n.Put(vault, "db", versions[vault])))
		}
	}
	put(10) // these are older than the hub
	h := newHub(n.store)
	put(10 * hubVault)
	step(h)
	all, _, _ := n.store.Events(fsm.Cursor{}, math.MaxInt)
	for _, wanted := range [][]string{{"ml"}, {"b"}, {"a", "b"}, {"b", "c", "d", "e", "f"}, {"none"}} {
		foreign := func(e fsm.Event) bool { return !slices.Contains(wanted, e.Vault) }
		for i := 0; i < len(all); i += 1 + random.IntN(8) {
			var got []fsm.Event
			for at := all[i].At(0); ; {
				events, next, ok := h.readVaults(at, wanted)
				if !ok || len(events) > hubBatch {
					t.Fatalf("%q after event %d: %d events, ok is %t", wanted, i, len(events), ok)
				}
				if got, at = append(got, events...), next; len(events) == 0 {
					break
				}
			}
			got, want := slices.DeleteFunc(got, foreign), slices.DeleteFunc(slices.Clone(all[i+1:]), foreign)
			if !slices.Equal(got, want) {
				t.Fatalf("%q after event %d: %d events, want %d", wanted, i, len(got), len(want))
			}
		}
	}
}
