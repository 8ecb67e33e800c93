package limit

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func TestNetworks(t *testing.T) {
	for in, want := range map[string]string{
		"192.0.2.1": "[192.0.2.1/32]", "::ffff:192.0.2.1": "[192.0.2.1/32]",
		"2001:db8:1:203:4::5%eth0": "[2001:db8:1::/48 2001:db8:1:200::/56 2001:db8:1:203::/64]",
	} {
		if got := fmt.Sprint([]Key(Network(addr(in)))); got != want {
			t.Errorf("%s: %s, want %s", in, got, want)
		}
	}
	if a, b := Network(netip.Addr{}), Network(netip.Addr{}); len(a) != 1 || a[0] != b[0] {
		t.Errorf("clients without an address: %v, %v", a, b)
	}
}

// takes requests n slots for a client. The returned function reports how many of them the client
// still holds.
func takes(p *Pool, who Client, n int) func() int {
	var ended int
	var mu sync.Mutex
	got := 0
	for range n {
		if _, ok := p.Take(who, 1, func() { mu.Lock(); ended++; mu.Unlock() }); ok {
			got++
		}
	}
	return func() int { mu.Lock(); defer mu.Unlock(); return got - ended }
}

func TestLargestHolderIsEvicted(t *testing.T) {
	p := NewPool(100, 100)
	first := takes(p, Network(addr("192.0.2.1")), 1000)
	if first() != 100 {
		t.Fatalf("one client got %d of 100 free slots", first())
	}
	second := takes(p, Network(addr("192.0.2.2")), 1000)
	if first() != 50 || second() != 50 {
		t.Errorf("two clients have %d and %d", first(), second())
	}
	third := takes(p, Network(addr("192.0.2.3")), 1)
	if third() != 1 || p.Used() != 100 {
		t.Errorf("a third client has %d of one, %d slots are taken", third(), p.Used())
	}
}

// A /48 counts as one client, and its subnets share its slots.
func TestOneOwnerOfManyNetworks(t *testing.T) {
	p := NewPool(100, 100)
	var owned []func() int
	for i := range 1000 {
		owned = append(owned, takes(p, Network(addr(fmt.Sprintf("2001:db8:1:%x::1", i))), 1))
	}
	other := takes(p, Network(addr("2001:db8:2::1")), 60)
	sum := 0
	for _, n := range owned {
		sum += n()
	}
	if sum != 50 || other() != 50 {
		t.Errorf("the owner of the /48 has %d, another client %d", sum, other())
	}
	// Within the /48, the first /56 holds almost all slots. Another /56 in the same /48 must still
	// get its fair share.
	if neighbor := takes(p, Network(addr("2001:db8:1:ff00::1")), 10); neighbor() != 10 || other() != 50 {
		t.Errorf("a neighbor has %d of 10, the other client %d", neighbor(), other())
	}
}

func TestSlotsOfDifferentSize(t *testing.T) {
	p := NewPool(100, 100)
	ended := 0
	for range 5 {
		if _, ok := p.Take(Principal("user/a"), 20, func() { ended++ }); !ok {
			t.Fatal("no room")
		}
	}
	big, ok := p.Take(Principal("user/b"), 40, nil)
	if !ok || ended != 2 || p.Used() != 100 {
		t.Errorf("%t, %d ended, %d taken", ok, ended, p.Used())
	}
	if _, ok := p.Take(Principal("user/b"), 40, nil); ok {
		t.Error("a client got more than the others have")
	}
	big.Release()
	big.Release()
	(*Slot)(nil).Release()
	if p.Used() != 60 || len(p.root.members) != 1 {
		t.Errorf("%d taken by %d clients", p.Used(), len(p.root.members))
	}
}

func TestKnownNetworksKeepTheirHalf(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	known := NewKnownNetworks(func() time.Time { return now })
	p := NewSlots(100, known)
	known.Add(addr("192.0.2.1"))
	var ended []int
	for i := range 60 { // with more unknown networks than slots, the oldest are evicted and no network gets two
		for range 2 {
			p.Take(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), func() { ended = append(ended, i) })
		}
	}
	if p.Used() != 50 || len(ended) < 10 || len(ended) > 60 || slices.Contains(ended, 59) {
		t.Errorf("unknown networks have %d slots, and %v gave way", p.Used(), ended)
	}
	before := len(ended)
	for range 50 {
		if _, ok := p.Take(addr("192.0.2.1"), func() { t.Error("a client that has logged in gave way") }); !ok {
			t.Error("no slot for a client that has logged in")
		}
	}
	if p.Used() != 100 || len(ended) != before {
		t.Errorf("%d slots are taken, and %d gave way", p.Used(), len(ended)-before)
	}
	now = now.Add(knownFor)
	known.Add(addr("192.0.2.3"))
	if !known.Has(addr("192.0.2.1")) {
		t.Error("forgotten after a week")
	}
	now = now.Add(knownFor)
	known.Add(addr("192.0.2.3"))
	if known.Has(addr("192.0.2.1")) || !known.Has(addr("192.0.2.3")) {
		t.Error("remembered after two weeks, or forgotten too soon")
	}
	for i := range 10 * maxKnown {
		known.Add(netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}))
	}
	if n := len(known.recent) + len(known.older); n > 2*maxKnown {
		t.Errorf("%d networks remembered", n)
	}
}

func BenchmarkTake(b *testing.B) {
	p, who := NewPool(1000, 1000), Principal("user/alice")
	b.ReportAllocs()
	for b.Loop() {
		slot, _ := p.Take(who, 1, nil)
		slot.Release()
	}
}

// The per-client limit applies even if the pool has free capacity. The subnets of one client share
// that limit.
func TestOneClientHasALimit(t *testing.T) {
	p := NewPool(100, 10)
	first := takes(p, Network(addr("2001:db8:1:100::1")), 50)
	if first() != 10 {
		t.Errorf("one client has %d slots", first())
	}
	neighbor := takes(p, Network(addr("2001:db8:1:200::1")), 50)
	if first() != 5 || neighbor() != 5 || p.Used() != 10 {
		t.Errorf("two networks of one owner have %d and %d", first(), neighbor())
	}
	if _, ok := p.Take(Principal("user/a"), 11, nil); ok {
		t.Error("one slot is larger than a client's share")
	}
}

func TestOneNetworkPushesNoKnownNetworkOut(t *testing.T) {
	known := NewKnownNetworks(nil)
	known.Add(addr("192.0.2.1"))
	for i := range 3 * maxKnown {
		a := addr(fmt.Sprintf("2001:db8:6:%x::1", i))
		if known.Add(a); !known.Has(a) {
			t.Fatalf("%s has logged in and is not known", a)
		}
	}
	if !known.Has(addr("192.0.2.1")) {
		t.Error("one login from the addresses of a /48 made the node forget another client")
	}
}
