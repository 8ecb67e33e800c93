package transport

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/hizo/hizo/transport/limit"
)

// pending holds the connections whose TLS handshake is in progress, oldest first. When the list is
// full, the network with the most handshakes loses its oldest connection. An attacker who opens
// idle connections therefore evicts only their own.
type pending struct {
	mu       sync.Mutex
	limit    int
	rejected func(netip.Addr) // called for each evicted connection; may be nil
	conns    []net.Conn
	closed   bool
	peak     int // highest number of simultaneous connections so far; used by tests
}

func (p *pending) add(c net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	if len(p.conns) >= p.limit {
		p.evict()
	}
	p.conns = append(p.conns, c)
	p.peak = max(p.peak, len(p.conns))
	return true
}

// evict closes the oldest connection of the network that has the most connections. Within an IPv6
// network, it likewise picks the subnet with the most connections.
func (p *pending) evict() {
	among := slices.Clone(p.conns)
	for level := 0; level < len(networkOf(among[0])); level++ {
		count := make(map[limit.Key]int)
		var busiest limit.Key
		for _, c := range among {
			k := networkOf(c)[level]
			if count[k]++; count[k] > count[busiest] {
				busiest = k
			}
		}
		among = slices.DeleteFunc(among, func(c net.Conn) bool { return networkOf(c)[level] != busiest })
	}
	oldest := among[0]
	_ = oldest.Close()
	p.conns = slices.DeleteFunc(p.conns, func(c net.Conn) bool { return c == oldest })
	if p.rejected != nil {
		p.rejected(addrOf(oldest))
	}
}

func (p *pending) remove(c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = slices.DeleteFunc(p.conns, func(other net.Conn) bool { return other == c })
}

// closeAll aborts all handshakes, and rejects new ones.
func (p *pending) closeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.conns = nil
}

func addrOf(c net.Conn) netip.Addr { return limit.AddrOf(c.RemoteAddr()) }

func networkOf(c net.Conn) limit.Client { return limit.Network(addrOf(c)) }
