package limit

import (
	"net/netip"
	"sync"
	"time"
)

// Budget limits the CPU time that unauthenticated clients can use, with one leaky bucket per client
// network. CPU time spent on a client is added to the network's bucket, whose level is called the
// network's debt. A network cannot start new work while its debt exceeds the `credit` field.
// Networks from which a client has recently authenticated (KnownNetworks) are exempt.
//
// All debts together drain at the rate of 1/80 of a CPU core. The networks that have a debt share
// this rate equally, with a guaranteed minimum for each (minShare). A few attackers together
// therefore get no more CPU time than one attacker.
type Budget struct {
	credit time.Duration
	known  *KnownNetworks

	mu      sync.Mutex
	debts   map[Key]debt
	settled time.Time
}

type debt struct {
	time.Duration
	widest bool // whether this is a top-level network: an IPv4 address or an IPv6 /48
}

const (
	totalShare = 80 // all unauthenticated networks together get 1/80 of a CPU core
	// minShare sets the minimum CPU rate of each network, which is 1/minShare of a core. That is
	// enough for one health check on a new connection every 2 seconds.
	minShare    = 500
	maxDebts    = 8192
	settleEvery = 100 * time.Millisecond
)

// NewBudget returns a Budget. The `credit` argument is the CPU time that one IPv4 address or IPv6
// /64 may use in a burst. An IPv6 /56 or /48 gets twice the burst and twice the rate, so that a
// single /64 cannot exhaust the budget of its neighbors.
func NewBudget(credit time.Duration, known *KnownNetworks) *Budget {
	return &Budget{credit: credit, known: known, debts: make(map[Key]debt), settled: time.Now()}
}

// Allows reports whether the client at addr has enough CPU budget left to start new work.
func (b *Budget) Allows(addr netip.Addr) bool { return b.charge(addr, 0) < b.credit }

// Charge adds CPU time to the debt of the client's network, and reports whether the client's work
// in progress may continue. Starting new work requires a debt below b.credit, but running work may
// continue up to twice that debt. Without this margin, many legitimate clients behind one address
// could all start to log in, and none would finish.
func (b *Budget) Charge(addr netip.Addr, cost time.Duration) bool {
	return b.charge(addr, cost) < 2*b.credit
}

// charge adds cost to the debt of each network that contains addr, and returns the highest of those
// debts.
func (b *Budget) charge(addr netip.Addr, cost time.Duration) (highest time.Duration) {
	if b.known.Has(addr) {
		return 0
	}
	who := Network(addr)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.settle()
	for i, k := range who {
		d, listed := b.debts[k]
		d.widest = i == 0
		if k == who.narrowest() {
			d.Duration += cost
		} else {
			d.Duration += cost / 2
		}
		d.Duration = min(d.Duration, 3*b.credit) // cap the debt, so that a network is served again soon after an attack
		// If the table of debts is full, do not charge a network that is not in the table yet.
		// Charging all such networks to one shared entry would let an attacker lock out all new
		// clients by filling the table.
		if cost > 0 && (listed || len(b.debts) < maxDebts) {
			b.debts[k] = d
		}
		highest = max(highest, d.Duration)
	}
	return highest
}

// settle drains the leaky buckets: it reduces each network's debt according to the time elapsed
// since the last call.
func (b *Budget) settle() {
	passed := time.Since(b.settled)
	if passed < settleEvery {
		return
	}
	b.settled = b.settled.Add(passed)
	debtors := 0
	for _, d := range b.debts {
		if d.widest {
			debtors++
		}
	}
	paid := passed / time.Duration(min(max(debtors, 1)*totalShare, minShare))
	for k, d := range b.debts {
		if d.Duration -= paid; d.Duration > 0 {
			b.debts[k] = d
		} else {
			delete(b.debts, k)
		}
	}
}
