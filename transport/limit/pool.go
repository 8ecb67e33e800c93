package limit

import (
	"container/list"
	"net/netip"
	"sync"
)

// Pool shares a fixed capacity fairly among clients. Each allocation is a Slot. While capacity is
// free, each client gets what it asks for. When the pool is full, a client that holds little can
// evict a slot of the client that holds the most.
//
// This rule applies at each level of nested IPv6 networks. The owner of a /48 is therefore treated
// as one client, however many addresses it uses.
type Pool struct {
	size int
	each int // maximum capacity that one client may hold
	// turnover, if true, lets a new client evict the oldest slot even when all clients hold equally
	// many slots. It is meant for pools of short calls. In such a pool, only an attacker holds a
	// slot long enough to be evicted this way.
	turnover bool

	mu    sync.Mutex
	root  group
	order list.List // list of *Slot, oldest first
}

// group is a node in the tree of nested networks and principals. It tracks the total capacity used
// by all slots in its subtree.
type group struct {
	key     Key
	parent  *group
	used    int
	members map[Key]*group
	slots   list.List // list of *Slot, oldest first; used only in leaf groups
}

// Slot is a share of a Pool's capacity that one client holds.
type Slot struct {
	pool  *Pool
	group *group // group that holds the slot; nil after release or eviction
	size  int
	end   func()

	inPool, inGroup *list.Element
}

// NewPool returns a Pool. The `size` argument is the total capacity, and `each` is the limit per
// client. The caller chooses the unit, such as bytes or connections.
func NewPool(size, each int) *Pool { return &Pool{size: size, each: each} }

// Take acquires a slot of the given size, or returns false. The `end` callback runs if the slot is
// later evicted for another client. The callback must not block.
func (p *Pool) Take(who Client, size int, end func()) (*Slot, bool) {
	return p.TakeWithin(0, who, size, end)
}

// Share returns the given percentage of the pool's capacity, but at least 1. If percent is 0, it
// returns the pool's default limit per client instead.
func (p *Pool) Share(percent int) int {
	if percent == 0 {
		return p.each
	}
	return max(1, int(int64(p.size)*int64(percent)/100))
}

// TakeWithin is like Take, but replaces the limit per client with Share(percent). The limit applies
// jointly to all clients that have the same top-level group or network as who (who[0]).
func (p *Pool) TakeWithin(percent int, who Client, size int, end func()) (*Slot, bool) {
	most := p.Share(percent)
	var ended []*Slot
	defer func() {
		for _, other := range ended {
			other.end()
		}
	}()
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		var other *Slot
		own := p.root.members[who[0]]
		if own.inUse()+size > most {
			if own != nil {
				other = own.victim(who[1:], size)
			}
		} else if p.root.used+size > p.size {
			other = p.root.victim(who, size)
			if other == nil && p.turnover && own == nil && p.order.Len() > 0 {
				other = p.order.Front().Value.(*Slot)
			}
		} else {
			break
		}
		if other == nil {
			return nil, false
		}
		other.remove()
		ended = append(ended, other)
	}
	g := &p.root
	g.used += size
	for _, k := range who {
		next := g.members[k]
		if next == nil {
			next = &group{key: k, parent: g}
			if g.members == nil {
				g.members = make(map[Key]*group)
			}
			g.members[k] = next
		}
		g = next
		g.used += size
	}
	slot := &Slot{pool: p, group: g, size: size, end: end}
	slot.inPool, slot.inGroup = p.order.PushBack(slot), g.slots.PushBack(slot)
	return slot, true
}

// Used returns the capacity in use.
func (p *Pool) Used() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.root.used
}

// UsedBy returns the total capacity held by all clients that have the same top-level group, network
// or principal as who (who[0]). For a principal, the total includes the capacity that it holds as a
// member of groups.
func (p *Pool) UsedBy(who Client) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	used := p.root.members[who[0]].inUse()
	if len(who) == 1 {
		for _, g := range p.root.members {
			used += g.members[who[0]].inUse()
		}
	}
	return used
}

// Release returns the slot to its pool. It may be called more than once, and on a nil Slot.
func (p *Slot) Release() {
	if p == nil {
		return
	}
	p.pool.mu.Lock()
	defer p.pool.mu.Unlock()
	p.remove()
}

func (p *Slot) remove() {
	if p.group == nil {
		return
	}
	p.pool.order.Remove(p.inPool)
	p.group.slots.Remove(p.inGroup)
	for g := p.group; g != nil; g = g.parent {
		if g.used -= p.size; g.used == 0 && g.parent != nil {
			delete(g.parent.members, g.key)
		}
	}
	p.group = nil
}

// victim chooses a slot to evict, so that the client `who` can get `size` units. The slot comes
// from the subgroup that holds the most capacity. victim returns nil if the eviction would leave
// that subgroup with less capacity than `who`.
func (g *group) victim(who Client, size int) *Slot {
	for len(who) > 0 {
		own, most := g.members[who[0]], g.largest()
		if most == nil {
			return nil
		}
		if own != nil && own.used >= most.used {
			g, who = own, who[1:] // the client's own network holds the most, so look for a victim inside it
			continue
		}
		slot := most.oldest()
		if most.used-slot.size < own.inUse()+size {
			return nil
		}
		return slot
	}
	return nil
}

// inUse returns the capacity that a group holds. It is 0 for a nil group.
func (g *group) inUse() int {
	if g == nil {
		return 0
	}
	return g.used
}

func (g *group) largest() (most *group) {
	for _, m := range g.members {
		if most == nil || m.used > most.used {
			most = m
		}
	}
	return most
}

// oldest descends into the largest subgroup at each level, and returns the oldest slot there.
func (g *group) oldest() *Slot {
	for len(g.members) > 0 {
		g = g.largest()
	}
	return g.slots.Front().Value.(*Slot)
}

// Slots limits concurrent connections or calls. It consists of two pools of equal size. One pool is
// reserved for networks from which a client has recently authenticated (KnownNetworks).
type Slots struct {
	known            *KnownNetworks
	reserved, others *Pool
}

// NewSlots returns a Slots with the given number of slots, half of them reserved for known
// networks.
func NewSlots(size int, known *KnownNetworks) *Slots {
	p := &Slots{known: known, reserved: NewPool(size/2, size/2), others: NewPool(size-size/2, size-size/2)}
	p.others.turnover = true
	return p
}

// NewPublicSlots returns a Slots for a port without authentication. All of the given number of
// slots are available to any client.
func NewPublicSlots(size int) *Slots { return NewSlots(2*size, NewKnownNetworks(nil)) }

// Take acquires one slot for the client at addr. See Pool.Take.
func (p *Slots) Take(addr netip.Addr, end func()) (*Slot, bool) {
	who := Network(addr)
	if p.known.Has(addr) {
		if slot, ok := p.reserved.Take(who, 1, end); ok {
			return slot, true
		}
	}
	return p.others.Take(who, 1, end)
}

// Used returns the number of slots in use.
func (p *Slots) Used() int { return p.reserved.Used() + p.others.Used() }
