package membership

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/directory"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/transport/outbound"
)

// If all nodes restart with new addresses, they cannot elect a leader to record those addresses. So
// a node without a leader searches for the other members, and a leader searches for unreachable
// ones:
//
//   - at the addresses that gossip shows, and at the configured seeds;
//   - at the address that a member itself announces.
//
// A new address is accepted once the member has authenticated there. The new address overrides the
// one in the replicated state, in memory only, until the replicated address changes.
const (
	locateInterval = time.Second
	locateTimeout  = time.Second
)

func (mm *Manager) RunLocateLoop() {
	for range replica.Every(mm.replica.Ctx, locateInterval) {
		mm.locate(mm.replica.Ctx)
	}
}

// missingMembers returns the members whose addresses this node should search for. If there is no
// leader, it returns all other members. If this node is the leader, it returns the unreachable
// members.
func (mm *Manager) missingMembers() (ids []string) {
	leader := mm.replica.Leader().ID
	for _, id := range mm.cfg.Directory.IDs() {
		switch {
		case id == mm.cfg.ID:
		case leader == "", leader == mm.cfg.ID && mm.Health.UnreachableFor(id, time.Now()) > 0:
			ids = append(ids, id)
		}
	}
	return ids
}

func (mm *Manager) locate(ctx context.Context) {
	if !mm.replica.Initialized() {
		return
	}
	missing := mm.missingMembers()
	if len(missing) == 0 {
		return
	}
	seeds := mm.seedAddrs(ctx)
	var wg sync.WaitGroup
	for _, id := range missing {
		wg.Go(func() {
			p, ok := mm.cfg.Directory.Peer(id)
			if !ok || !mm.isReachableAt(ctx, p, p.Addr) && !mm.findElsewhere(ctx, p, seeds) {
				return
			}
			mm.announceTo(ctx, id)
		})
	}
	wg.Wait()
}

// seedAddrs resolves the configured seed addresses (Config.Seeds). One DNS name may resolve to
// several addresses.
func (mm *Manager) seedAddrs(ctx context.Context) []string {
	if mm.cfg.Seeds == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	return slices.Concat(replica.MapConcurrently(mm.cfg.Seeds(), func(seed string) (list []string) {
		if _, err := netip.ParseAddrPort(seed); err == nil {
			return []string{seed} // a lookup would drop an IPv6 zone
		}
		host, port, err := net.SplitHostPort(seed)
		if err != nil {
			return nil
		}
		hosts, err := outbound.LookupHost(ctx, host)
		if err != nil {
			mm.log.Debug("a seed cannot be resolved", "seed", seed, "error", err)
		}
		for _, h := range hosts {
			list = append(list, net.JoinHostPort(h, port))
		}
		return list
	})...)
}

// isReachableAt reports whether the node at addr authenticates with the member's key.
func (mm *Manager) isReachableAt(ctx context.Context, p directory.Peer, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	conn, err := mm.cfg.Transport.DialJoin(ctx, addr, p.Key)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}

func (mm *Manager) findElsewhere(ctx context.Context, p directory.Peer, seeds []string) bool {
	candidates := slices.Clone(seeds)
	if m, ok := mm.store.Member(p.ID); ok {
		candidates = append(candidates, m.PeerAddr)
	}
	if hint := mm.Gossip.hint(p.ID); hint != "" {
		candidates = append(candidates, hint)
	}
	slices.Sort(candidates)
	found := make(chan string, len(candidates))
	var wg sync.WaitGroup
	for _, addr := range slices.Compact(candidates) {
		if addr == p.Addr || addr == mm.cfg.AdvertisePeer {
			continue
		}
		wg.Go(func() {
			if mm.isReachableAt(ctx, p, addr) {
				found <- addr
			}
		})
	}
	wg.Wait()
	select {
	case addr := <-found:
		mm.overrideAddr(p.ID, addr, "looked for")
		return true
	default:
		return false
	}
}

// overrideAddr records that a member's address differs from the one in the state.
func (mm *Manager) overrideAddr(id, addr, how string) {
	if mm.cfg.Directory.SetAddr(id, addr) {
		mm.log.Info("a member is at another address than the state says", "member", id, "address", addr, "how", how)
		mm.peers.Drop(id) // close the connection, because gRPC would keep dialing the old address
	}
}

// announceTo sends this node's addresses to a member. If the member's response names the leader,
// announceTo also sends the addresses to the leader.
func (mm *Manager) announceTo(ctx context.Context, id string) {
	me, ok := mm.store.Member(mm.cfg.ID)
	if !ok || me.PeerAddr == mm.cfg.AdvertisePeer && mm.replica.Leader().ID != "" {
		return
	}
	req := mm.announcement()
	ctx, cancel := context.WithTimeout(ctx, 2*locateTimeout)
	defer cancel()
	reply, err := mm.peers.Client(id).Announce(ctx, req)
	if err == nil && reply.Leader != "" && reply.Leader != mm.cfg.ID && reply.Leader != id {
		_, err = mm.peers.Client(reply.Leader).Announce(ctx, req)
	}
	if err != nil && ctx.Err() == nil {
		mm.log.Debug("a member was not told where this node is", "member", id, "error", replica.FromStatusError(err))
	}
}
