// Package limit shares the connections, calls, memory, processor time and login attempts of a node among its clients.
//
// A limit counts for a client and not for an address, because a client can have many addresses. Half of the places are kept for
// clients that have logged in lately, so that strangers cannot use them up.
package limit

import (
	"net/netip"
	"sync"
	"time"
)

// Client identifies a client for a limit: by its principal, or by the networks of its address, widest first. Each IPv4 address
// is a client. An IPv6 client may own a /64, a /56 or a /48 network, so all three count.
type Client []Key

// Key names one level of a Client.
type Key struct {
	Net  netip.Prefix
	Name string // of a principal
}

// String implements fmt.Stringer.
func (k Key) String() string {
	switch {
	case k.Name != "":
		return k.Name
	case !k.Net.IsValid():
		return "unknown"
	}
	return k.Net.String()
}

// Principal returns the client with this login, from whichever address it calls.
func Principal(name string) Client { return Client{{Name: name}} }

// Network returns the client at this address. All clients without an address count as one client.
func Network(addr netip.Addr) Client {
	addr = addr.Unmap().WithZone("")
	if !addr.Is6() {
		return Client{{Net: prefix(addr, addr.BitLen())}}
	}
	return Client{{Net: prefix(addr, 48)}, {Net: prefix(addr, 56)}, {Net: prefix(addr, 64)}}
}

func prefix(addr netip.Addr, bits int) netip.Prefix {
	p, err := addr.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// String is the smallest network or the principal, as audit records name the client.
func (c Client) String() string { return c.narrowest().String() }

// narrowest returns the smallest network, or the principal.
func (c Client) narrowest() Key { return c[len(c)-1] }

// Regulars remembers the networks from which clients have called with a login lately.
//
// It forgets a network between one and two weeks after its last call, or sooner if there are more networks than it holds. A /48
// with logins from many of its /64 is remembered as a whole. Otherwise its owner could push all others out with one login.
type Regulars struct {
	now func() time.Time

	mu     sync.RWMutex
	recent map[Key]struct{}
	older  map[Key]struct{}
	within map[Key]int // how many entries of recent each /48 has
	since  time.Time   // when recent was made
}

const (
	regularFor  = 7 * 24 * time.Hour
	maxRegulars = 8192 // in each of the two maps
	maxWithin   = 256  // of one /48
)

// NewRegulars makes an empty memory. A nil clock is the clock of the machine.
func NewRegulars(now func() time.Time) *Regulars {
	if now == nil {
		now = time.Now
	}
	return &Regulars{now: now, recent: make(map[Key]struct{}), within: make(map[Key]int), since: now()}
}

// Add remembers where a client with a login has called from.
func (r *Regulars) Add(addr netip.Addr) {
	who, now := Network(addr), r.now()
	r.mu.RLock()
	known := listed(r.recent, who) && now.Sub(r.since) < regularFor
	r.mu.RUnlock()
	if known {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.recent) >= maxRegulars || now.Sub(r.since) >= regularFor {
		r.older, r.recent, r.since = r.recent, make(map[Key]struct{}), now
		clear(r.within)
	}
	if listed(r.recent, who) {
		return
	}
	k := who.narrowest()
	if r.within[who[0]]++; r.within[who[0]] > maxWithin {
		k = who[0]
	}
	r.recent[k] = struct{}{}
}

// Has tells whether a client has called with a login from the network of this address.
func (r *Regulars) Has(addr netip.Addr) bool {
	who := Network(addr)
	r.mu.RLock()
	defer r.mu.RUnlock()
	return listed(r.recent, who) || listed(r.older, who)
}

func listed(in map[Key]struct{}, who Client) bool {
	_, ok := in[who.narrowest()]
	if !ok {
		_, ok = in[who[0]]
	}
	return ok
}
