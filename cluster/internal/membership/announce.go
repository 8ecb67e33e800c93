package membership

import (
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
)

// RunAnnounceLoop tells the leader this node's addresses and feature level when the state has others. It keeps connections to
// the other members ready, so that an election does not begin with handshakes. A node that was removed drops its keys.
func (r *Manager) RunAnnounceLoop() {
	told := false
	for range replica.Every(r.replica.Ctx, time.Second) {
		m, ok := r.store.Member(r.cfg.ID)
		if !ok {
			if r.replica.Initialised() && !r.UsesSeeds() && !r.replica.IsLeader() && !told {
				told = true
				r.keys.Seal()
				r.log.Error("this node was removed from the cluster and has dropped its keys; to let it join again, empty its data directory first",
					"data_dir", r.cfg.DataDir)
			}
			continue
		}
		ctx, cancel := context.WithTimeout(r.replica.Ctx, 2*time.Second)
		if m.PeerAddr != r.cfg.AdvertisePeer || m.ClientAddr != r.cfg.AdvertiseClient || m.Level != r.store.HighestLevel() {
			r.announce(ctx, m)
		}
		if replica.IsTrusted(m) && r.mayVote(m) { // the others let nobody else in
			r.cfg.Transport.Warm(ctx, r.cfg.Directory.IDs())
			r.peers.Warm(r.cfg.ID, r.cfg.Directory.IDs())
		}
		cancel()
	}
}

// announcement is what this node says of itself.
func (r *Manager) announcement() *peerpb.AnnounceRequest {
	return &peerpb.AnnounceRequest{PeerAddr: r.cfg.AdvertisePeer, ClientAddr: r.cfg.AdvertiseClient, Level: r.store.HighestLevel()}
}

func (r *Manager) announce(ctx context.Context, m fsm.Member) {
	var err error
	if leader := r.replica.Leader().ID; leader == r.cfg.ID {
		err = r.HandleAnnouncement(ctx, m, r.announcement())
	} else if leader != "" {
		_, err = r.peers.Client(leader).Announce(ctx, r.announcement())
	}
	if err != nil && ctx.Err() == nil {
		r.log.Info("this node's addresses and level were not updated", "error", err)
	}
}

// HandleAnnouncement records what a member says of itself, if this node leads. The member's MAC covers neither addresses nor
// the level, because they grant nothing: the member's key does.
func (r *Manager) HandleAnnouncement(ctx context.Context, m fsm.Member, a *peerpb.AnnounceRequest) error {
	if len(a.PeerAddr) > 255 || len(a.ClientAddr) > 255 || a.PeerAddr == "" {
		return fmt.Errorf("address: %w", replica.ErrNotAllowed)
	}
	if m.PeerAddr != a.PeerAddr && m.ID != r.cfg.ID { // a member that lies only makes itself unreachable
		r.overrideAddr(m.ID, a.PeerAddr, "says so")
	}
	if !r.replica.IsLeader() {
		return &replica.NotLeaderError{Leader: r.replica.Leader()}
	}
	if m.PeerAddr == a.PeerAddr && m.ClientAddr == a.ClientAddr && m.Level == a.Level {
		return nil
	}
	m.PeerAddr, m.ClientAddr, m.Level = a.PeerAddr, a.ClientAddr, a.Level
	return updateMember(ctx, replica.NewTerm(r.leader, 0, r.cfg.Clock), m)
}
