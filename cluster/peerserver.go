package cluster

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/seal/attest"
	"github.com/hizo/hizo/fsm"
)

// startPeerServers starts the two gRPC services of the peer port: one for members, and one for
// joining nodes.
func (n *Node) startPeerServers() {
	options := func(streams uint32, message int) []grpc.ServerOption {
		return []grpc.ServerOption{
			grpc.Creds(n.cfg.Transport.Credentials()),
			grpc.MaxRecvMsgSize(message), grpc.MaxSendMsgSize(replica.MaxPeerMessage),
			grpc.MaxConcurrentStreams(streams), grpc.MaxHeaderListSize(8 << 10),
			grpc.KeepaliveParams(keepalive.ServerParameters{Time: 20 * time.Second, Timeout: 10 * time.Second}),
			grpc.WaitForHandlers(true),
			grpc.UnaryInterceptor(withStatus),
		}
	}
	// Use fixed flow-control windows. With dynamic windows, gRPC sends a ping after each request to
	// estimate the bandwidth.
	peers := grpc.NewServer(append(options(64, replica.MaxPeerMessage),
		grpc.StaticStreamWindowSize(256<<10), grpc.StaticConnWindowSize(replica.MaxPeerMessage))...)
	peerpb.RegisterPeersServer(peers, &peerServer{n: n})
	// These limits bound the memory that a non-member can make this node use.
	joiners := grpc.NewServer(append(options(4, membership.MaxJoinMessage),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10))...)
	n.joins = membership.NewJoinServer(n.membership, n.ForwardRecord)
	peerpb.RegisterJoiningServer(joiners, n.joins)
	n.replica.Background.Go(func() { n.joins.RunSummaryLoop(n.replica.Ctx) })
	n.servers = []*grpc.Server{peers, joiners}
	for s, l := range map[*grpc.Server]net.Listener{
		peers: n.cfg.Transport.Peers(), joiners: n.cfg.Transport.Joiners(),
	} {
		n.replica.Background.Go(func() {
			if err := s.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) && n.replica.Ctx.Err() == nil {
				n.log.Error("the peer service ended", "error", err)
			}
		})
	}
}

// withStatus turns the error of a handler into a gRPC status.
func withStatus(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	reply, err := handler(ctx, req)
	return reply, replica.ToStatusError(err)
}

// peerServer serves the RPCs of other members. The transport has checked the stream's key against
// the Directory. Each handler checks the caller against the replicated state again, because
// permissions can change while a stream is open.
type peerServer struct {
	peerpb.UnimplementedPeersServer
	n *Node

	records, hsmCalls, forwards memberLimiter
}

// authenticate returns the calling member.
func (s *peerServer) authenticate(ctx context.Context) (fsm.Member, error) {
	p, ok := s.n.cfg.Transport.PeerOf(ctx)
	if !ok || p.ID == "" {
		return fsm.Member{}, ErrNotAllowed
	}
	m, ok := s.n.store.Member(p.ID)
	if !ok {
		if !s.n.Initialized() {
			return fsm.Member{}, ErrNotInitialized
		}
		return fsm.Member{}, fmt.Errorf("%s: %w", p.ID, ErrNotAllowed)
	}
	if sha256.Sum256(m.Key) != p.Key {
		return fsm.Member{}, fmt.Errorf("%s has another key now: %w", p.ID, ErrNotAllowed)
	}
	return m, nil
}

// authorizeMember returns the calling member and applies the member's rate limit. It also accepts
// unapproved and quarantined members, so the RPC's handler must reject those if necessary.
func (s *peerServer) authorizeMember(ctx context.Context) (fsm.Member, error) {
	m, err := s.authenticate(ctx)
	if err == nil {
		err = s.throttle(m.ID)
	}
	return m, err
}

// authorizeTrusted returns the calling member if it is approved and not quarantined.
func (s *peerServer) authorizeTrusted(ctx context.Context) (fsm.Member, error) {
	m, err := s.authenticate(ctx)
	if err == nil && !replica.IsTrusted(m) {
		err = fmt.Errorf("%s is not approved: %w", m.ID, ErrNotAllowed)
	}
	return m, err
}

// Per-member rate limits, each as a rate per second and a burst size. recordRate limits additions
// to the Raft log, and hsmRate limits RPCs that use the HSM.
const (
	recordRate, recordBurst = 2, 20
	hsmRate, hsmBurst       = 20, 100
)

// memberLimiter is a token bucket per member.
type memberLimiter struct {
	mu      sync.Mutex
	buckets map[string]*rate.Limiter
}

func (l *memberLimiter) allow(id string, every rate.Limit, burst, cost int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.buckets == nil {
		l.buckets = make(map[string]*rate.Limiter)
	}
	limiter := l.buckets[id]
	if limiter == nil {
		// Delete the token buckets that are full, so that buckets of removed members do not
		// accumulate. Deleting a full bucket does not affect rate limiting, because a new bucket
		// also starts full.
		maps.DeleteFunc(l.buckets, func(_ string, b *rate.Limiter) bool { return b.Tokens() >= float64(b.Burst()) })
		limiter = rate.NewLimiter(every, burst)
		l.buckets[id] = limiter
	}
	if !limiter.AllowN(time.Now(), cost) {
		return ErrOverloaded
	}
	return nil
}

// throttle limits the rate at which a member can add records to the log.
func (s *peerServer) throttle(id string) error {
	return s.records.allow(id, recordRate, recordBurst, 1)
}

// authorizeHSMCall is authorizeTrusted with a rate limit, for RPCs that use the HSM or generate a
// key.
func (s *peerServer) authorizeHSMCall(ctx context.Context) (fsm.Member, error) {
	m, err := s.authorizeTrusted(ctx)
	if err == nil {
		err = s.hsmCalls.allow(m.ID, hsmRate, hsmBurst, 1)
	}
	return m, err
}

func (s *peerServer) Status(ctx context.Context, req *peerpb.StatusRequest) (*peerpb.StatusReply, error) {
	// Look up the caller in the peer directory, not in the replicated state. A node that has just
	// joined has no state yet when the leader calls it.
	p, _ := s.n.cfg.Transport.PeerOf(ctx)
	now, ok := s.n.cfg.Directory.ByKey(p.Key)
	if !ok || !now.Raft && (!req.GetBrief() || req.GetProbeDisk()) {
		return nil, ErrNotAllowed
	}
	if req.GetProbeDisk() {
		return &peerpb.StatusReply{}, s.n.replica.Disk.Probe(ctx)
	}
	reply := &peerpb.StatusReply{
		Sealed: s.n.keys.Sealed(), Applied: s.n.store.Position().Index, DiskLow: s.n.replica.Disk.Status().Low,
	}
	if now.Raft {
		reply.Report = s.n.report()
	}
	if req.GetBrief() {
		return reply, nil
	}
	reply.ServingKey = s.n.keys.Serving.Offer()
	reply.Preferred = s.n.isPreferred()
	var err error
	if req.GetDeals() {
		reply.Deals, err = s.n.keys.HeldShares(ctx)
	}
	return reply, err
}

func (s *peerServer) Clock(ctx context.Context, req *peerpb.ClockRequest) (*peerpb.ClockReply, error) {
	if _, err := s.authorizeHSMCall(ctx); err != nil {
		return nil, err
	}
	read := s.n.clock.Read
	if req.GetSign() {
		read = s.n.clock.ReadSigned
	}
	reading, err := read(ctx, req.GetState())
	return &peerpb.ClockReply{Time: reading.Time, Signature: reading.Signature}, err
}

func (s *peerServer) WantsLead(ctx context.Context, _ *peerpb.WantsLeadRequest) (*peerpb.WantsLeadReply, error) {
	if _, err := s.authorizeHSMCall(ctx); err != nil {
		return nil, err
	}
	return &peerpb.WantsLeadReply{Wants: s.n.isPreferred() && s.n.couldLead(ctx)}, nil
}

func (s *peerServer) KeepLead(ctx context.Context, _ *peerpb.KeepLeadRequest) (*peerpb.KeepLeadReply, error) {
	if _, err := s.authorizeTrusted(ctx); err != nil {
		return nil, err
	}
	s.n.KeepLeadership()
	return &peerpb.KeepLeadReply{}, nil
}

func (s *peerServer) Announce(ctx context.Context, req *peerpb.AnnounceRequest) (*peerpb.AnnounceReply, error) {
	m, err := s.authorizeMember(ctx)
	if err == nil {
		err = s.n.membership.HandleAnnouncement(ctx, m, req)
	}
	if elsewhere, ok := errors.AsType[*NotLeaderError](err); ok { // tell the caller who the leader is
		return &peerpb.AnnounceReply{Leader: elsewhere.Leader.ID}, nil
	}
	return &peerpb.AnnounceReply{}, err
}

func (s *peerServer) Forward(ctx context.Context, req *peerpb.ForwardRequest) (*peerpb.ForwardReply, error) {
	m, err := s.authorizeTrusted(ctx)
	var cmd fsm.Command
	if err == nil {
		cmd, err = s.decodeForwarded(m.ID, req.Command)
	}
	if err != nil {
		return nil, err
	}
	result, err := s.n.handleForwarded(ctx, m, len(req.Command), cmd)
	return &peerpb.ForwardReply{
		Code: uint32(result.Code), Index: result.Index, Time: result.Time, Changed: result.Changed,
	}, err
}

// decodeForwarded decodes a record that a member has forwarded, and counts it against that member's
// rate limits.
func (s *peerServer) decodeForwarded(id string, encoded []byte) (fsm.Command, error) {
	if len(encoded) > maxForwarded {
		return fsm.Command{}, ErrTooLarge
	}
	cmd, err := fsm.DecodeCommand(encoded)
	if err != nil || cmd.Body != nil {
		return cmd, errors.Join(err, s.throttle(id))
	}
	return cmd, s.forwards.allow(id, forwardRate, forwardBurst, max(forwardMinCost, len(encoded)))
}

func (s *peerServer) Share(ctx context.Context, req *peerpb.ShareRequest) (*peerpb.ShareReply, error) {
	m, err := s.authorizeMember(ctx)
	if err != nil {
		return nil, err
	}
	sealed, err := s.n.keys.ReleaseShare(ctx, m, req.Deal, req.PublicKey)
	if err != nil {
		s.n.log.Warn("rejected a share", "to", m.ID, "share_set", req.Deal, "error", err)
	}
	return &peerpb.ShareReply{Sealed: sealed}, err
}

func (s *peerServer) CallKey(ctx context.Context, _ *peerpb.CallKeyRequest) (*peerpb.CallKeyReply, error) {
	m, err := s.authorizeHSMCall(ctx)
	if err != nil {
		return nil, err
	}
	id, public, err := s.n.keys.NewCallKey(m.ID)
	return &peerpb.CallKeyReply{Id: id, PublicKey: public}, err
}

func (s *peerServer) StoreShare(ctx context.Context, req *peerpb.StoreShareRequest) (*peerpb.StoreShareReply, error) {
	m, err := s.authorizeHSMCall(ctx)
	if err != nil {
		return nil, err
	}
	proof, err := s.n.keys.StoreShare(ctx, m, req)
	if err != nil {
		s.n.log.Warn("did not store a share", "from", m.ID, "share_set", req.Deal, "error", err)
	}
	return &peerpb.StoreShareReply{Proof: proof}, err
}

func (s *peerServer) TakeRoot(ctx context.Context, req *peerpb.TakeRootRequest) (*peerpb.TakeRootReply, error) {
	m, err := s.authorizeHSMCall(ctx)
	if err == nil {
		err = s.n.keys.ReceiveRootKey(ctx, m, req)
	}
	return &peerpb.TakeRootReply{}, err
}

func (s *peerServer) SignCheckpoint(
	ctx context.Context, req *peerpb.SignCheckpointRequest,
) (*peerpb.SignCheckpointReply, error) {
	if _, err := s.authorizeHSMCall(ctx); err != nil {
		return nil, err
	}
	signature, err := s.n.checkpoints.Sign(ctx, fsm.Checkpoint{
		Origin: req.Origin, Size: req.Size, Root: req.Root, Time: req.Time,
	})
	return &peerpb.SignCheckpointReply{Signature: signature}, err
}

// prover authorizes the caller, and returns the attest.Prover for this node's TPM.
func (s *peerServer) prover(ctx context.Context) (attest.Prover, error) {
	if _, err := s.authorizeHSMCall(ctx); err != nil {
		return nil, err
	}
	return s.n.membership.Prover(s.n.cfg.ID)
}

func (s *peerServer) Certify(ctx context.Context, req *peerpb.CertifyRequest) (*peerpb.CertifyReply, error) {
	p, err := s.prover(ctx)
	if err != nil {
		return nil, err
	}
	e, err := p.Certify(ctx, req.GetNonce())
	key := func(k attest.CertifiedKey) *peerpb.CertifiedKey {
		return &peerpb.CertifiedKey{Public: k.Public, Statement: k.Statement, Signature: k.Signature}
	}
	return &peerpb.CertifyReply{
		Certificate: e.Certificate, AttestationKey: e.AttestationKey, Identity: key(e.Identity),
		Wrapping: key(e.Wrapping),
	}, err
}

func (s *peerServer) Activate(ctx context.Context, req *peerpb.ActivateRequest) (*peerpb.ActivateReply, error) {
	p, err := s.prover(ctx)
	if err != nil {
		return nil, err
	}
	secret, err := p.Activate(ctx, attest.Credential{Blob: req.GetBlob(), Seed: req.GetSeed()})
	return &peerpb.ActivateReply{Secret: secret}, err
}
