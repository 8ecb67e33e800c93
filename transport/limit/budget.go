package limit

import (
	"net/netip"
	"sync"
	"time"
)

// Budget limits the CPU time that unauthenticated clients can use, with one leaky bucket per client
// network. The CPU time spent on a client is added to its network's debt, which drains over time. A
// network cannot start new work while its debt exceeds the burst allowance, called the credit.
// Networks from which a client has recently authenticated (KnownNetworks) are never charged.
//
// All debts drain at the same rate, and these rates add up to 1/80 of a CPU core. Several attackers
// together thus get no more CPU time than a single attacker, and a network with little traffic is
// served immediately.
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
	// Each network gets at least 1/500 of a CPU core. That is enough for one health check on a new
	// connection every 2 seconds.
	minShare    = 500
	maxDebts    = 8192
	settleEvery = 100 * time.Millisecond
)

// NewBudget returns a Budget. The `credit` argument is the CPU time that one IPv4 address or IPv6
// /64 may use in a burst. An IPv6 /56 or /48 gets twice the credit and twice the rate, so that one
// /64 cannot lock out the other /64s in that network.
func NewBudget(credit time.Duration, known *KnownNetworks) *Budget {
	return &Budget{credit: credit, known: known, debts: make(map[Key]debt), settled: time.Now()}
}

// Allows reports whether the client at addr has enough CPU budget left to start new work.
func (b *Budget) Allows(addr netip.Addr) bool { return b.charge(addr, 0) < b.credit }

// Charge adds CPU time to a client's debt, and reports whether the client's work in progress may
// continue. New work is rejected once the debt reaches the burst allowance (the credit), but work
// in progress may continue up to twice that amount. Without this margin, many legitimate clients
// behind one address could all start to log in, and none would finish.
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
		// If the table of debts is full, new networks are not charged. The alternative, one shared
		// entry for all new networks, would let an attacker fill the table and then lock out all
		// new clients.
		if cost > 0 && (listed || len(b.debts) < maxDebts) {
			b.debts[k] = d
		}
		highest = max(highest, d.Duration)
	}
	return highest
}

// settle reduces the debts according to the elapsed time.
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
