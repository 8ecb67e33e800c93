package limit

import (
	"net/netip"
	"sync"
	"time"
)

// Budget shares CPU time among unauthenticated clients, with a leaky bucket per network. Work for a
// client adds to its network's debt, which drains over time. A network whose debt exceeds the
// credit cannot start new work. Known networks are never charged.
//
// All debts drain at the same rate, in total 1/80 of a core. Several attackers thus get no more CPU
// time than one, and a network with little traffic is served immediately.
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
	totalShare = 80 // all networks together get 1/80 of a core
	// each network gets at least 1/500 of a core, enough for a health check on a new connection
	// every 2 s
	minShare    = 500
	maxDebts    = 8192
	settleEvery = 100 * time.Millisecond
)

// NewBudget returns a Budget. credit is the CPU time that one IPv4 address or IPv6 /64 may use in a
// burst. A /56 and a /48 get twice the credit and twice the rate, so that one /64 can't lock out
// its neighbors.
func NewBudget(credit time.Duration, known *KnownNetworks) *Budget {
	return &Budget{credit: credit, known: known, debts: make(map[Key]debt), settled: time.Now()}
}

// Allows reports whether new work may begin for the client at an address.
func (b *Budget) Allows(addr netip.Addr) bool { return b.charge(addr, 0) < b.credit }

// Charge adds a CPU cost to a client's debt, and reports whether work in progress may continue.
// Such work may continue up to twice the credit. Otherwise many legitimate clients behind one
// address could all start to log in, and none would finish.
func (b *Budget) Charge(addr netip.Addr, cost time.Duration) bool {
	return b.charge(addr, cost) < 2*b.credit
}

// charge adds cost to each network that contains addr, and returns their highest debt.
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
		// If the table is full, new networks are not charged. With a shared debt, an attacker who
		// fills the table could lock out all new clients.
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
