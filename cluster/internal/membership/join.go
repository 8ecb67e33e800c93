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

	"github.com/hizo/hizo/cluster/internal/directory"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

// seedFile is the member list that a new node receives when it joins. The list decides who may
// connect to the node until the node has applied the Raft log up to Index. Before then, the members
// in the node's own state may be outdated.
type seedFile struct {
	Cluster []byte
	Index   uint64 // Raft index at which Members was read
	Members []seedMember
}

type seedMember struct {
	ID, Addr string
	Key      []byte
}

func (s *seedFile) peers() []directory.Peer {
	peers := make([]directory.Peer, 0, len(s.Members))
	for _, m := range s.Members {
		if len(m.Key) == 32 {
			peers = append(peers, directory.Peer{ID: m.ID, Addr: m.Addr, Key: [32]byte(m.Key), Raft: true})
		}
	}
	return peers
}

func (mm *Manager) loadSeeds() error {
	seeds, exists, err := mm.seed.Load(mm.replica.Ctx)
	switch {
	case err != nil && mm.replica.Initialized():
		mm.log.Warn("cannot read the stored join response; using the members in the state", "error", err)
	case err != nil:
		return fmt.Errorf("read the stored join response: %w", err)
	case exists:
		mm.seeds.Store(&seeds)
	}
	return nil
}

// Join adds this node as a non-voter to the cluster that issued the token, and waits until the
// cluster's state has arrived. After a failure or a crash, it can be called again with the same
// token.
func (mm *Manager) Join(ctx context.Context, text string) error {
	if err := mm.JoinMu.LockContext(ctx); err != nil {
		return err
	}
	defer mm.JoinMu.Unlock()
	if mm.replica.Initialized() {
		return replica.ErrAlreadyInitialized
	}
	token, err := ParseJoinToken(text)
	if err != nil {
		return err
	}
	// Send the join request if this node has not been admitted yet, or if its Raft log is still
	// empty. An admitted node with an empty log repeats the request, because it may have given a
	// wrong address or may have been removed since.
	if mm.seeds.Load() == nil || mm.replica.Raft.LastIndex() == 0 {
		// check that the seal device works before using up the single-use join token
		if err := replica.ProbeSeal(ctx, mm.cfg.Seal); err != nil {
			return err
		}
		if err := mm.requestAdmission(ctx, token); err != nil {
			return err
		}
	}
	mm.RefreshDirectory()
	look := time.NewTicker(reachTimeout)
	defer look.Stop()
	for {
		changed := mm.store.Changed()
		if mm.replica.Initialized() {
			return nil
		}
		select {
		case <-changed:
		case <-look.C:
			// Give up only if no leader has contacted this node yet. After a leader has made
			// contact, keep waiting, because receiving the replicated state can take a long time.
			if mm.replica.Raft.LastIndex() == 0 && mm.replica.Leader().ID == "" {
				return mm.unreachableError()
			}
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", mm.unreachableError(), ctx.Err())
		case <-mm.replica.Ctx.Done():
			return replica.ErrShutdown
		}
	}
}

// requestAdmission sends the join request and stores the response.
func (mm *Manager) requestAdmission(ctx context.Context, token JoinToken) error {
	seeds, err := mm.joinViaMembers(ctx, token)
	if mm.replica.Initialized() { // an earlier join request has succeeded
		return nil
	}
	if err != nil {
		return err
	}
	if err := mm.seed.Store(ctx, *seeds); err != nil {
		return err
	}
	mm.seeds.Store(seeds)
	return nil
}

// reachTimeout is how long an admitted node waits for the leader to contact it.
const reachTimeout = 20 * time.Second

func (mm *Manager) unreachableError() error {
	return fmt.Errorf("this node was admitted, but the leader cannot reach it at %s: check that address (peers.advertise) and the firewalls", mm.cfg.AdvertisePeer)
}

// joinViaMembers sends the join request to the members listed in the token, and follows their
// redirects to the leader. It retries until the request is accepted or permanently rejected.
func (mm *Manager) joinViaMembers(ctx context.Context, token JoinToken) (*seedFile, error) {
	public, err := x509.MarshalPKIXPublicKey(mm.cfg.Seal.Identity().Public())
	if err != nil {
		return nil, fmt.Errorf("this node's identity key: %w", err)
	}
	req := &peerpb.JoinRequest{
		Secret: token.Secret[:], Node: mm.cfg.ID, PublicKey: public, SealKind: string(mm.cfg.Seal.Kind()),
		PeerAddr: mm.cfg.AdvertisePeer, ClientAddr: mm.cfg.AdvertiseClient, Level: mm.store.HighestLevel(),
	}
	lastLogged := ""
	for {
		var errs []error
		ask := append([]directory.Peer(nil), token.members...)
		for i := 0; i < len(ask) && i < 2*len(token.members)+2; i++ {
			reply, err := mm.callJoin(ctx, ask[i], req)
			if errors.Is(err, replica.ErrJoinToken) || errors.Is(err, replica.ErrTooOld) {
				return nil, err
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", ask[i].Addr, err))
				continue
			}
			if l := reply.Leader; l != nil && len(l.Key) == 32 {
				ask = append(ask, directory.Peer{ID: l.Id, Addr: l.PeerAddr, Key: [32]byte(l.Key)})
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
		if text := fmt.Sprint(errors.Join(errs...)); text != lastLogged {
			lastLogged = text // log each error only once
			mm.log.Info("not joined yet", "error", text)
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), errors.Join(errs...))
		case <-mm.replica.Ctx.Done():
			return nil, replica.ErrShutdown
		}
	}
}

func (mm *Manager) callJoin(ctx context.Context, to directory.Peer, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///join",
		replica.DialOptions(mm.cfg.Transport, func(ctx context.Context, _ string) (net.Conn, error) {
			return mm.cfg.Transport.DialJoin(ctx, to.Addr, to.Key)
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
