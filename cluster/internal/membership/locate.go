package membership

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
)

// When all nodes have restarted at other addresses, no leader can be elected that would write the new addresses into the
// state. So a node that knows of no leader searches for the other members, and a leader for members that do not answer:
//
//   - at the addresses that gossip shows, and at the configured seeds;
//   - at the address that a member itself announces.
//
// An address counts once the member's key has been proven there. It is kept in memory until the state has a newer one.
const (
	locateInterval = time.Second
	locateTimeout  = time.Second
)

func (r *Manager) RunLocateLoop() {
	for range replica.Every(r.replica.Ctx, locateInterval) {
		r.locate(r.replica.Ctx)
	}
}

// missingMembers lists the members to search for.
func (r *Manager) missingMembers() (ids []string) {
	leader := r.replica.Leader().ID
	for _, id := range r.cfg.Directory.IDs() {
		switch {
		case id == r.cfg.ID:
		case leader == "", leader == r.cfg.ID && r.Health.UnreachableFor(id, time.Now()) > 0:
			ids = append(ids, id)
		}
	}
	return ids
}

func (r *Manager) locate(ctx context.Context) {
	if !r.replica.Initialised() {
		return
	}
	missing := r.missingMembers()
	if len(missing) == 0 {
		return
	}
	seeds := r.seedAddrs(ctx)
	var wg sync.WaitGroup
	for _, id := range missing {
		wg.Go(func() {
			p, ok := r.cfg.Directory.Peer(id)
			if !ok || !r.isReachableAt(ctx, p, p.Addr) && !r.findElsewhere(ctx, p, seeds) {
				return
			}
			r.announceTo(ctx, id)
		})
	}
	wg.Wait()
}

// seedAddrs resolves the configured seeds. A name may stand for several addresses.
func (r *Manager) seedAddrs(ctx context.Context) (list []string) {
	if r.cfg.Seeds == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	for _, seed := range r.cfg.Seeds() {
		host, port, err := net.SplitHostPort(seed)
		if err != nil {
			continue
		}
		hosts, err := net.DefaultResolver.LookupHost(ctx, host)
		if err != nil {
			r.log.Debug("a seed cannot be resolved", "seed", seed, "error", err)
			continue
		}
		for _, h := range hosts {
			list = append(list, net.JoinHostPort(h, port))
		}
	}
	return list
}

// isReachableAt says whether the member's key answers at an address.
func (r *Manager) isReachableAt(ctx context.Context, p replica.Peer, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	conn, err := r.cfg.Transport.DialJoin(ctx, addr, p.Key)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}

func (r *Manager) findElsewhere(ctx context.Context, p replica.Peer, seeds []string) bool {
	candidates := slices.Clone(seeds)
	if m, ok := r.store.Member(p.ID); ok {
		candidates = append(candidates, m.PeerAddr)
	}
	if hint := r.Gossip.hint(p.ID); hint != "" {
		candidates = append(candidates, hint)
	}
	slices.Sort(candidates)
	found := make(chan string, len(candidates))
	var wg sync.WaitGroup
	for _, addr := range slices.Compact(candidates) {
		if addr == p.Addr || addr == r.cfg.AdvertisePeer {
			continue
		}
		wg.Go(func() {
			if r.isReachableAt(ctx, p, addr) {
				found <- addr
			}
		})
	}
	wg.Wait()
	select {
	case addr := <-found:
		r.overrideAddr(p.ID, addr, "looked for")
		return true
	default:
		return false
	}
}

// overrideAddr notes the address of a member that is not where the state says.
func (r *Manager) overrideAddr(id, addr, how string) {
	if r.cfg.Directory.SetAddr(id, addr) {
		r.log.Info("a member is at another address than the state says", "member", id, "address", addr, "how", how)
		r.peers.Drop(id) // gRPC would go on dialling the old address
	}
}

// announceTo tells a member where this node is. The member may know the leader, which this node does not. The leader then gets
// the same message, and can reach this node.
func (r *Manager) announceTo(ctx context.Context, id string) {
	me, ok := r.store.Member(r.cfg.ID)
	if !ok || me.PeerAddr == r.cfg.AdvertisePeer && r.replica.Leader().ID != "" {
		return
	}
	req := r.announcement()
	ctx, cancel := context.WithTimeout(ctx, 2*locateTimeout)
	defer cancel()
	reply, err := r.peers.Client(id).Announce(ctx, req)
	if err == nil && reply.Leader != "" && reply.Leader != r.cfg.ID && reply.Leader != id {
		_, err = r.peers.Client(reply.Leader).Announce(ctx, req)
	}
	if err != nil && ctx.Err() == nil {
		r.log.Debug("a member was not told where this node is", "member", id, "error", replica.FromStatusError(err))
	}
}
