package membership

import (
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
)

// RunAnnounceLoop sends this node's addresses and feature level to the leader whenever they differ
// from the replicated state. It also keeps connections to the other members open, so that a change
// of leader requires no TLS handshakes, which would need the HSMs. If this node has been removed
// from the cluster, the loop seals the node.
func (mm *Manager) RunAnnounceLoop() {
	lastLogged := false
	for range replica.Every(mm.replica.Ctx, time.Second) {
		m, ok := mm.store.Member(mm.cfg.ID)
		if !ok {
			if mm.replica.Initialized() && !mm.UsesSeeds() && !mm.replica.IsLeader() && !lastLogged {
				lastLogged = true
				mm.keys.Seal()
				mm.log.Error("this node was removed from the cluster and has dropped its keys; to let it join again, empty its data directory first",
					"data_dir", mm.cfg.DataDir)
			}
			continue
		}
		ctx, cancel := context.WithTimeout(mm.replica.Ctx, 2*time.Second)
		if m.PeerAddr != mm.cfg.AdvertisePeer || m.ClientAddr != mm.cfg.AdvertiseClient ||
			m.Level != mm.store.HighestLevel() {
			mm.announce(ctx, m)
		}
		if replica.IsTrusted(m) {
			mm.cfg.Transport.Warm(ctx, mm.cfg.Directory.IDs())
			mm.peers.Warm(mm.cfg.ID, mm.cfg.Directory.IDs())
		}
		cancel()
	}
}

// announcement returns this node's addresses and feature level.
func (mm *Manager) announcement() *peerpb.AnnounceRequest {
	return &peerpb.AnnounceRequest{
		PeerAddr: mm.cfg.AdvertisePeer, ClientAddr: mm.cfg.AdvertiseClient, Level: mm.store.HighestLevel(),
	}
}

func (mm *Manager) announce(ctx context.Context, m fsm.Member) {
	var err error
	if leader := mm.replica.Leader().ID; leader == mm.cfg.ID {
		err = mm.HandleAnnouncement(ctx, m, mm.announcement())
	} else if leader != "" {
		_, err = mm.peers.Client(leader).Announce(ctx, mm.announcement())
	}
	if err != nil && ctx.Err() == nil {
		mm.log.Info("this node's addresses and level were not updated", "error", err)
	}
}

// HandleAnnouncement commits a member's addresses and feature level if this node is the leader.
// These fields need no MAC: members are authenticated by their keys, so a forged address or level
// grants no access.
func (mm *Manager) HandleAnnouncement(ctx context.Context, m fsm.Member, a *peerpb.AnnounceRequest) error {
	if len(a.PeerAddr) > 255 || len(a.ClientAddr) > 255 || a.PeerAddr == "" {
		return fmt.Errorf("address: %w", replica.ErrNotAllowed)
	}
	// The announced address needs no verification. A member that announces a false address only
	// makes itself unreachable.
	if m.PeerAddr != a.PeerAddr && m.ID != mm.cfg.ID {
		mm.overrideAddr(m.ID, a.PeerAddr, "says so")
	}
	if !mm.replica.IsLeader() {
		return &replica.NotLeaderError{Leader: mm.replica.Leader()}
	}
	if m.PeerAddr == a.PeerAddr && m.ClientAddr == a.ClientAddr && m.Level == a.Level {
		return nil
	}
	m.PeerAddr, m.ClientAddr, m.Level = a.PeerAddr, a.ClientAddr, a.Level
	return updateMember(ctx, replica.NewTerm(mm.leader, 0, mm.cfg.Clock), m)
}
