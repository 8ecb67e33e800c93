package limit

import (
	"net/netip"
	"sync"
	"time"
)

// Budget shares CPU time among unauthenticated clients. Work for such a client adds to the debt of
// its network. Debts shrink over time, and a network whose debt exceeds its credit gets no new work.
// Known networks have no debts.
//
// All debts shrink equally fast, together by 1/80 of a core. So several attackers get no more than
// one, and a network that has asked for little is served at once, whatever the others do.
type Budget struct {
	credit time.Duration
	known  *KnownNetworks

	mu      sync.Mutex
	debts   map[Key]debt
	settled time.Time
}

type debt struct {
	time.Duration
	widest bool // of an IPv4 address or an IPv6 /48
}

const (
	sharedPart  = 80  // all networks together get 1/80 of a core
	leastPart   = 500 // but each gets 1/500, which is enough for a health check on a new connection every 2 s
	maxDebts    = 8192
	settleEvery = 100 * time.Millisecond
)

// NewBudget makes a Budget. credit is the CPU time that one IPv4 address or IPv6 /64 may use at once. A /56 and a /48 have
// twice the credit and twice the share, so that one /64 can't shut its neighbors out.
func NewBudget(credit time.Duration, known *KnownNetworks) *Budget {
	return &Budget{credit: credit, known: known, debts: make(map[Key]debt), settled: time.Now()}
}

// Allows reports whether new work may begin for the client at an address.
func (b *Budget) Allows(addr netip.Addr) bool { return b.charge(addr, 0) < b.credit }

// Charge adds the cost of work to the debt of a client. It reports whether work that has begun may go on, which it may up to twice the
// credit. Otherwise many honest clients behind one address could all begin, and none would get as far as its login.
func (b *Budget) Charge(addr netip.Addr, cost time.Duration) bool {
	return b.charge(addr, cost) < 2*b.credit
}

// charge returns the highest debt among the networks of an address.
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
		d.Duration = min(d.Duration, 3*b.credit) // so that a network is served again soon after an attack
		// A full table lets further networks pass. If they shared one debt, whoever fills the table could refuse all newcomers.
		if cost > 0 && (listed || len(b.debts) < maxDebts) {
			b.debts[k] = d
		}
		highest = max(highest, d.Duration)
	}
	return highest
}

// settle shrinks the debts by the time that has passed.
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
	paid := passed / time.Duration(min(max(debtors, 1)*sharedPart, leastPart))
	for k, d := range b.debts {
		if d.Duration -= paid; d.Duration > 0 {
			b.debts[k] = d
		} else {
			delete(b.debts, k)
		}
	}
}
