package membership

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/cluster/internal/replica"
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

func (s *seedFile) peers() []replica.Peer {
	peers := make([]replica.Peer, 0, len(s.Members))
	for _, m := range s.Members {
		if len(m.Key) == 32 {
			peers = append(peers, replica.Peer{ID: m.ID, Addr: m.Addr, Key: [32]byte(m.Key), Raft: true})
		}
	}
	return peers
}

func (r *Manager) loadSeeds() error {
	seeds, exists, err := r.seed.Load(r.replica.Ctx)
	switch {
	case err != nil && r.replica.Initialised():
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
func (r *Manager) Join(ctx context.Context, text string) error {
	r.JoinMu.Lock()
	defer r.JoinMu.Unlock()
	if r.replica.Initialised() {
		return replica.ErrAlreadyInitialised
	}
	token, err := ParseJoinToken(text)
	if err != nil {
		return err
	}
	// With a log, this node is a member whose state is on its way. With an empty log it asks again: the leader may not find it
	// at the address that it gave before, or it was removed since and has another token.
	if r.seeds.Load() == nil || r.replica.Raft.LastIndex() == 0 {
		if err := replica.ProbeSeal(ctx, r.cfg.Seal); err != nil { // before the token is used up
			return err
		}
		if err := r.requestAdmission(ctx, token); err != nil {
			return err
		}
	}
	r.RefreshDirectory()
	look := time.NewTicker(reachTimeout)
	defer look.Stop()
	for {
		changed := r.store.Changed()
		if r.replica.Initialised() {
			return nil
		}
		select {
		case <-changed:
		case <-look.C:
			if r.replica.Raft.LastIndex() == 0 && r.replica.Leader().ID == "" { // with a log or a leader, the state is on its way, which may take long
				return r.unreachableError()
			}
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", r.unreachableError(), ctx.Err())
		case <-r.replica.Ctx.Done():
			return replica.ErrShutdown
		}
	}
}

// requestAdmission asks to join, and stores the answer.
func (r *Manager) requestAdmission(ctx context.Context, token JoinToken) error {
	seeds, err := r.joinViaMembers(ctx, token)
	if r.replica.Initialised() { // after an earlier answer
		return nil
	}
	if err != nil {
		return err
	}
	if err := r.seed.Store(ctx, *seeds); err != nil {
		return err
	}
	r.seeds.Store(seeds)
	return nil
}

// reachTimeout is how long the leader has to reach a node that was admitted.
const reachTimeout = 20 * time.Second

func (r *Manager) unreachableError() error {
	return fmt.Errorf("this node was admitted, but the leader cannot reach it at %s: check that address (peers.advertise) and the firewalls", r.cfg.AdvertisePeer)
}

// joinViaMembers asks the members that the token names, and the leader that they name, until one admits this node.
func (r *Manager) joinViaMembers(ctx context.Context, token JoinToken) (*seedFile, error) {
	public, err := x509.MarshalPKIXPublicKey(r.cfg.Seal.Identity().Public())
	if err != nil {
		return nil, fmt.Errorf("this node's identity key: %w", err)
	}
	req := &peerpb.JoinRequest{
		Secret: token.Secret[:], Node: r.cfg.ID, PublicKey: public, SealKind: string(r.cfg.Seal.Kind()),
		PeerAddr: r.cfg.AdvertisePeer, ClientAddr: r.cfg.AdvertiseClient, Level: r.store.HighestLevel(),
	}
	told := ""
	for {
		var errs []error
		ask := append([]replica.Peer(nil), token.members...)
		for i := 0; i < len(ask) && i < 2*len(token.members)+2; i++ {
			reply, err := r.callJoin(ctx, ask[i], req)
			if errors.Is(err, replica.ErrJoinToken) || errors.Is(err, replica.ErrTooOld) {
				return nil, err
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", ask[i].Addr, err))
				continue
			}
			if l := reply.Leader; l != nil && len(l.Key) == 32 {
				ask = append(ask, replica.Peer{ID: l.Id, Addr: l.PeerAddr, Key: [32]byte(l.Key)})
				continue
			}
			if !bytes.Equal(reply.Cluster, token.cluster[:]) {
				return nil, fmt.Errorf("%s belongs to another cluster: %w", ask[i].Addr, replica.ErrJoinToken)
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
		case <-r.replica.Ctx.Done():
			return nil, replica.ErrShutdown
		}
	}
}

func (r *Manager) callJoin(ctx context.Context, to replica.Peer, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///join", replica.DialOptions(r.cfg.Transport, func(ctx context.Context, _ string) (net.Conn, error) {
		return r.cfg.Transport.DialJoin(ctx, to.Addr, to.Key)
	})...)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	reply, err := peerpb.NewJoiningClient(conn).Join(ctx, req)
	if err != nil {
		return nil, replica.FromStatusError(err)
	}
	return reply, nil
}
