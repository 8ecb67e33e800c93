package cluster

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/cluster/peerpb"
)

// seedFile is the membership as the answer to a join had it. It says which nodes to let in until the state is as new as that.
// While the log is replayed the state is older: it does not know today's leader, and still has members that were removed.
type seedFile struct {
	Cluster []byte
	Index   uint64 // Raft index that Members are as of
	Members []seedMember
}

type seedMember struct {
	ID, Addr string
	Key      []byte
}

func (s *seedFile) peers() []Peer {
	peers := make([]Peer, 0, len(s.Members))
	for _, m := range s.Members {
		if len(m.Key) == 32 {
			peers = append(peers, Peer{ID: m.ID, Addr: m.Addr, Key: [32]byte(m.Key), Raft: true})
		}
	}
	return peers
}

const seedName = "seeds"

func (r *MembershipManager) loadSeeds() error {
	seeds, exists, err := r.seed.load(r.ctx)
	switch {
	case err != nil && r.Initialised():
		r.log.Warn("the answer to this node's join cannot be read: the members of the state are taken", "error", err)
	case err != nil:
		return fmt.Errorf("the answer to this node's join: %w", err)
	case exists:
		r.seeds.Store(&seeds)
	}
	return nil
}

// Join makes this node a member without a vote of the cluster that made the token, and waits until the cluster's state has
// arrived. After a failure or a crash it may be called again with the same token.
func (r *MembershipManager) Join(ctx context.Context, text string) error {
	r.joining.Lock()
	defer r.joining.Unlock()
	if r.Initialised() {
		return ErrAlreadyInitialised
	}
	token, err := parseJoinToken(text)
	if err != nil {
		return err
	}
	// With a log, this node is a member whose state is on its way. With an empty log it asks again: the leader may not find it
	// at the address that it gave before, or it was removed since and has another token.
	if r.seeds.Load() == nil || r.raft.LastIndex() == 0 {
		if err := probeSeal(ctx, r.cfg.Seal); err != nil { // before the token is used up
			return err
		}
		if err := r.admitted(ctx, token); err != nil {
			return err
		}
	}
	r.refreshDirectory()
	look := time.NewTicker(reachWithin)
	defer look.Stop()
	for {
		changed := r.store.Changed()
		if r.Initialised() {
			return nil
		}
		select {
		case <-changed:
		case <-look.C:
			if r.raft.LastIndex() == 0 && r.leaderInfo().ID == "" { // with a log or a leader, the state is on its way, which may take long
				return r.unreached()
			}
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", r.unreached(), ctx.Err())
		case <-r.ctx.Done():
			return ErrShutdown
		}
	}
}

// admitted asks to join, and stores the answer.
func (r *MembershipManager) admitted(ctx context.Context, token joinToken) error {
	seeds, err := r.askToJoin(ctx, token)
	if r.Initialised() { // after an earlier answer
		return nil
	}
	if err != nil {
		return err
	}
	if err := r.seed.store(ctx, *seeds); err != nil {
		return err
	}
	r.seeds.Store(seeds)
	return nil
}

// reachWithin is how long the leader has to reach a node that was admitted.
const reachWithin = 20 * time.Second

func (r *MembershipManager) unreached() error {
	return fmt.Errorf("this node was admitted, but the leader cannot reach it at %s: check that address (peers.advertise) and the firewalls", r.cfg.AdvertisePeer)
}

// askToJoin asks the members that the token names, and the leader that they name, until one admits this node.
func (r *MembershipManager) askToJoin(ctx context.Context, token joinToken) (*seedFile, error) {
	public, err := x509.MarshalPKIXPublicKey(r.cfg.Seal.Identity().Public())
	if err != nil {
		return nil, fmt.Errorf("this node's identity key: %w", err)
	}
	req := &peerpb.JoinRequest{
		Secret: token.secret[:], Node: r.cfg.ID, PublicKey: public, SealKind: string(r.cfg.Seal.Kind()),
		PeerAddr: r.cfg.AdvertisePeer, ClientAddr: r.cfg.AdvertiseClient, Level: r.store.HighestLevel(),
	}
	told := ""
	for {
		var errs []error
		ask := append([]Peer(nil), token.members...)
		for i := 0; i < len(ask) && i < 2*len(token.members)+2; i++ {
			reply, err := r.join(ctx, ask[i], req)
			if errors.Is(err, ErrJoinToken) || errors.Is(err, ErrTooOld) {
				return nil, err
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", ask[i].Addr, err))
				continue
			}
			if l := reply.Leader; l != nil && len(l.Key) == 32 {
				ask = append(ask, Peer{ID: l.Id, Addr: l.PeerAddr, Key: [32]byte(l.Key)})
				continue
			}
			if !bytes.Equal(reply.Cluster, token.cluster[:]) {
				return nil, fmt.Errorf("%s belongs to another cluster: %w", ask[i].Addr, ErrJoinToken)
			}
			seeds := &seedFile{Cluster: reply.Cluster, Index: reply.Index}
			for _, m := range reply.Members {
				seeds.Members = append(seeds.Members, seedMember{ID: m.Id, Addr: m.PeerAddr, Key: m.Key})
			}
			return seeds, nil
		}
		if text := fmt.Sprint(errors.Join(errs...)); text != told {
			told = text // the same error is logged once
			r.log.Info("not joined yet", "error", text)
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), errors.Join(errs...))
		case <-r.ctx.Done():
			return nil, ErrShutdown
		}
	}
}

func (r *MembershipManager) join(ctx context.Context, to Peer, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///join", dialOptions(r.cfg.Transport, func(ctx context.Context, _ string) (net.Conn, error) {
		return r.cfg.Transport.DialJoin(ctx, to.Addr, to.Key)
	})...)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	reply, err := peerpb.NewJoiningClient(conn).Join(ctx, req)
	if err != nil {
		return nil, peerError(err)
	}
	return reply, nil
}
