// Package limit provides rate limits and admission control. It shares a node's connections, calls,
// memory, CPU time and login attempts among its clients.
//
// A limit applies to a client rather than to an address, because one client can have many addresses
// (see Client). Half of the slots for connections and calls are reserved for "known networks", from
// which a client has recently authenticated. Clients in other networks cannot use up those slots.
package limit

import (
	"net/netip"
	"sync"
	"time"
)

// Client identifies who a limit applies to. It is a list of keys, from the broadest to the most
// specific.
//
// For an authenticated caller, the list is either one principal, or a group followed by a principal
// in that group. Otherwise it holds the networks that contain the caller's address. An IPv4 client
// has one key, its address. An IPv6 client has three keys, for its /48, /56 and /64 networks,
// because it may own any of them entirely.
type Client []Key

// Key identifies a principal, or one of the nested networks of a Client.
type Key struct {
	Net  netip.Prefix
	Name string // principal name; empty for a network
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

// Principal returns the Client for an authenticated principal, regardless of its address.
func Principal(name string) Client { return Client{{Name: name}} }

// Network returns the Client for an IP address. All callers without a valid address are treated as
// the same client.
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

// String returns the client's principal name or its smallest network. Audit records identify the
// client this way.
func (c Client) String() string { return c.narrowest().String() }

// narrowest returns the key of the client's principal or of its smallest network.
func (c Client) narrowest() Key { return c[len(c)-1] }

// KnownNetworks remembers the networks from which clients have recently authenticated.
//
// A network is forgotten one to two weeks after its last authenticated call, or sooner if the set
// is full. If many IPv6 /64 networks within one /48 log in, the /48 is stored as a single entry.
// This keeps the owner of a /48 from evicting all other networks.
type KnownNetworks struct {
	now func() time.Time

	mu     sync.RWMutex
	recent map[Key]struct{}
	older  map[Key]struct{}
	within map[Key]int // for each IPv6 /48 network, its number of entries in the recent map
	since  time.Time   // creation time of the recent map
}

const (
	knownFor  = 7 * 24 * time.Hour
	maxKnown  = 8192 // maximum entries in each of KnownNetworks.recent and KnownNetworks.older
	maxWithin = 256  // maximum entries per IPv6 /48 network
)

// NewKnownNetworks returns an empty set. If the `now` argument is nil, time.Now is used.
func NewKnownNetworks(now func() time.Time) *KnownNetworks {
	if now == nil {
		now = time.Now
	}
	return &KnownNetworks{now: now, recent: make(map[Key]struct{}), within: make(map[Key]int), since: now()}
}

// Add records the address of an authenticated client.
func (r *KnownNetworks) Add(addr netip.Addr) {
	who, now := Network(addr), r.now()
	r.mu.RLock()
	known := listed(r.recent, who) && now.Sub(r.since) < knownFor
	r.mu.RUnlock()
	if known {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.recent) >= maxKnown || now.Sub(r.since) >= knownFor {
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

// Has reports whether a client has recently authenticated from the network of addr.
func (r *KnownNetworks) Has(addr netip.Addr) bool {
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
