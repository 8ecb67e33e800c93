package limit

import (
	"container/list"
	"net/netip"
	"sync"
)

// Pool shares a fixed number of places among clients. While there are free places, each client gets as many as it asks for.
// When there are none, the client with the most places loses one to a client with fewer.
//
// Networks contain smaller networks, and the rule applies at each level. So the owner of a /48 network counts as one client
// among all networks, however many addresses it uses.
type Pool struct {
	size int
	each int // the most that one client may have
	// turnover lets a client without a place take the oldest place, if all clients have equally many. It is for short calls:
	// honest clients have finished by then, and attackers who hold their places lose them.
	turnover bool

	mu    sync.Mutex
	root  group
	order list.List // of *Place, oldest first
}

// group is one level of a client, with all places of that level.
type group struct {
	key     Key
	parent  *group
	used    int
	members map[Key]*group
	places  list.List // of *Place, oldest first; only at the innermost level
}

// Place is a place that a client has taken.
type Place struct {
	pool  *Pool
	group *group // nil after the place was given back
	size  int
	end   func()

	inPool, inGroup *list.Element
}

// NewPool makes a Pool of this size. No client gets more than each. Both are in the unit in which places are counted.
func NewPool(size, each int) *Pool { return &Pool{size: size, each: each} }

// Take asks for a place. end is called if another client gets the place later. It must not block.
func (p *Pool) Take(who Client, size int, end func()) (*Place, bool) {
	var ended []*Place
	defer func() {
		for _, other := range ended {
			other.end()
		}
	}()
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		var other *Place
		own := p.root.members[who[0]]
		if own.has()+size > p.each {
			if own != nil {
				other = own.gives(who[1:], size)
			}
		} else if p.root.used+size > p.size {
			other = p.root.gives(who, size)
			if other == nil && p.turnover && own == nil && p.order.Len() > 0 {
				other = p.order.Front().Value.(*Place)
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
	place := &Place{pool: p, group: g, size: size, end: end}
	place.inPool, place.inGroup = p.order.PushBack(place), g.places.PushBack(place)
	return place, true
}

// Used returns how much is taken.
func (p *Pool) Used() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.root.used
}

// Leave gives the place back. It may be called more than once, and on nil.
func (p *Place) Leave() {
	if p == nil {
		return
	}
	p.pool.mu.Lock()
	defer p.pool.mu.Unlock()
	p.remove()
}

func (p *Place) remove() {
	if p.group == nil {
		return
	}
	p.pool.order.Remove(p.inPool)
	p.group.places.Remove(p.inGroup)
	for g := p.group; g != nil; g = g.parent {
		if g.used -= p.size; g.used == 0 && g.parent != nil {
			delete(g.parent.members, g.key)
		}
	}
	p.group = nil
}

// gives returns the place that a client may take over, or nil. It belongs to the member with the most places. Afterwards that
// member still has at least as much as the client.
func (g *group) gives(who Client, size int) *Place {
	for len(who) > 0 {
		own, most := g.members[who[0]], g.most()
		if most == nil {
			return nil
		}
		if own != nil && own.used >= most.used {
			g, who = own, who[1:] // share within the network of the client
			continue
		}
		place := most.oldest()
		if most.used-place.size < own.has()+size {
			return nil
		}
		return place
	}
	return nil
}

// has returns what a member has taken. A client that has nothing is no member.
func (g *group) has() int {
	if g == nil {
		return 0
	}
	return g.used
}

func (g *group) most() (most *group) {
	for _, m := range g.members {
		if most == nil || m.used > most.used {
			most = m
		}
	}
	return most
}

// oldest returns the oldest place of the member with the most places, at the innermost level.
func (g *group) oldest() *Place {
	for len(g.members) > 0 {
		g = g.most()
	}
	return g.places.Front().Value.(*Place)
}

// Places has two pools of the same size. One of them is for clients that have logged in lately.
type Places struct {
	known           *Regulars
	regular, others *Pool
}

// NewPlaces makes places, half of them for regulars.
func NewPlaces(size int, known *Regulars) *Places {
	p := &Places{known: known, regular: NewPool(size/2, size/2), others: NewPool(size-size/2, size-size/2)}
	p.others.turnover = true
	return p
}

// NewPublicPlaces makes places for a port at which nobody logs in.
func NewPublicPlaces(size int) *Places { return NewPlaces(2*size, NewRegulars(nil)) }

// Take asks for one place for the client at an address.
func (p *Places) Take(addr netip.Addr, end func()) (*Place, bool) {
	who := Network(addr)
	if p.known.Has(addr) {
		if place, ok := p.regular.Take(who, 1, end); ok {
			return place, true
		}
	}
	return p.others.Take(who, 1, end)
}

// Used returns how many places are taken.
func (p *Places) Used() int { return p.regular.Used() + p.others.Used() }
