package cluster

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/peer"

	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// joinServer answers strangers, who have proven a key and nothing else. A few refusals for each network have audit records of their
// own. The others are counted.
type joinServer struct {
	peerpb.UnimplementedJoiningServer
	r         *MembershipManager
	forward   func(ctx context.Context, cmd fsm.Command) (fsm.Result, error) // records by way of the leader
	attempts  *limit.Limiter
	records   *limit.Limiter // refusals with a record of their own
	malformed limit.Refusals
	lines     *rate.Limiter // in the log of the process
}

var (
	joinAttempts = limit.LimiterConfig{
		Address: limit.Rate{Every: time.Second, Burst: 10}, Total: limit.Rate{Every: 50 * time.Millisecond, Burst: 160},
	}
	joinRecords = limit.LimiterConfig{
		Address: limit.Rate{Every: time.Minute, Burst: 5}, Total: limit.Rate{Every: 30 * time.Second, Burst: 100},
	}
	joinCounts = limit.Rate{Every: time.Minute, Burst: 10} // records of counts, while attempts go on
)

const (
	joinCountEvery = 10 * time.Second // one record of counted attempts
	joinRecordTime = 10 * time.Second // for a record, also if the node has hung up
)

func newJoinServer(r *MembershipManager, forward func(context.Context, fsm.Command) (fsm.Result, error)) *joinServer {
	nobody := limit.NewKnownNetworks(nil) // members don't join
	return &joinServer{
		r: r, forward: forward, lines: limit.LogLines(),
		attempts: limit.NewLimiter(joinAttempts, nobody), records: limit.NewLimiter(joinRecords, nobody),
	}
}

// refusedJoin is a refusal that the audit log shows.
type refusedJoin struct{ why string }

func (e *refusedJoin) Error() string { return e.why + ": " + ErrJoinToken.Error() }
func (e *refusedJoin) Unwrap() error { return ErrJoinToken }

func (s *joinServer) Join(ctx context.Context, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	var from netip.Addr
	if p, ok := peer.FromContext(ctx); ok {
		from = limit.AddrOf(p.Addr)
	}
	if !s.attempts.Allow(from, "").OK {
		return nil, ErrOverloaded
	}
	caller, ok := s.r.cfg.Transport.PeerOf(ctx)
	if !ok {
		return nil, ErrNotAllowed
	}
	reply, err := s.r.admit(ctx, caller.Key, req)
	if err == nil {
		return reply, nil
	}
	if refused, ok := errors.AsType[*refusedJoin](err); ok && s.records.Allow(from, "").OK {
		if lost := s.record(ctx, "node/"+req.Node, refused.why+" key="+shortHex(caller.Key[:]), 1, []string{limit.Network(from).String()}); lost != nil {
			return nil, lost
		}
	}
	if errors.Is(err, ErrNotAllowed) {
		s.malformed.Add(from)
	}
	if s.lines.Allow() {
		s.r.log.Warn("refused a join", "node", req.Node[:min(len(req.Node), 64)], "key", shortHex(caller.Key[:]), "from", from, "error", err)
	}
	return nil, err
}

// record writes one record of refused attempts. Only Auditors see the networks that they came from.
func (s *joinServer) record(ctx context.Context, resource, detail string, count uint32, sources []string) error {
	cl, ok := s.r.store.Cluster()
	if !ok {
		return ErrNotInitialised
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), joinRecordTime)
	defer cancel()
	var from netip.Addr
	if p, err := netip.ParsePrefix(sources[0]); err == nil && len(sources) == 1 {
		from = p.Addr()
	}
	const principal, action = "anonymous", "join"
	audit := fsm.Audit{Action: action, Resource: resource, Decision: fsm.Failed, Detail: detail, Count: count}
	bind := envelope.AuditBind(principal, action, resource)
	body := envelope.AppendPrivatePart(nil, from, "", [16]byte{}, envelope.EncodeClaims(map[string]string{"sources": strings.Join(sources, " ")}))
	ring, err := s.r.keys.Keyring()
	if err == nil {
		audit.Generation = cl.AuditGeneration
		audit.Private, err = envelope.SealAudit(ring, cl.AuditGeneration, bind, body)
	} else { // sealed
		audit.Private, err = envelope.SealAuditTo(cl.AuditPublicKey, cl.ID, 1, bind, body)
	}
	if err != nil {
		return err
	}
	result, err := s.forward(ctx, fsm.Command{Principal: principal, Audits: []fsm.Audit{audit}})
	if err != nil {
		return err
	}
	return codeError(result)
}

// countLoop records the attempts that have no record of their own, and the connections that a limit of the transport has closed.
// What can't be recorded now is kept.
func (s *joinServer) countLoop(ctx context.Context) {
	tick := time.NewTicker(joinCountEvery)
	defer tick.Stop()
	pace := joinCounts.Limiter()
	var count uint64
	var sources []string
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		for _, flood := range slices.Concat(s.attempts.Drain(), s.records.Drain(), []limit.Flood{s.malformed.Drain(), s.r.cfg.Transport.Limited()}) {
			count += flood.Count
			for _, from := range flood.Sources {
				if !slices.Contains(sources, from) && len(sources) < 8 {
					sources = append(sources, from)
				}
			}
		}
		if count == 0 || !pace.Allow() {
			continue
		}
		if err := s.record(ctx, "", "refused, and counted", uint32(min(count, 1<<32-1)), sources); err != nil {
			s.r.log.Warn("the count of refused joins could not be recorded yet", "error", err)
			continue
		}
		count, sources = 0, nil
	}
}

// admit lets the node with this key in, if it has the secret of a token that names it.
func (r *MembershipManager) admit(ctx context.Context, key [32]byte, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	cl, ok := r.store.Cluster()
	if !ok {
		return nil, ErrNotInitialised
	}
	if sha256.Sum256(req.PublicKey) != key || !nodeName(req.Node) || len(req.Secret) != 32 ||
		len(req.PeerAddr) > 255 || len(req.ClientAddr) > 255 || len(req.SealKind) > 32 {
		return nil, ErrNotAllowed
	}
	if !r.IsLeader() {
		leader, ok := r.store.Member(r.leaderInfo().ID)
		if !ok {
			return nil, &NotLeaderError{}
		}
		sum := sha256.Sum256(leader.Key)
		return &peerpb.JoinReply{Leader: &peerpb.Member{Id: leader.ID, PeerAddr: leader.PeerAddr, Key: sum[:]}}, nil
	}
	ring, err := r.keys.Keyring()
	if err != nil {
		return nil, err
	}
	refuse := func(why string) (*peerpb.JoinReply, error) { return nil, &refusedJoin{why} }
	hash := joinHash(cl.ID, req.Secret)
	token, ok := r.store.JoinToken(hash)
	switch {
	case !ok:
		return refuse("unknown token")
	case verifyMAC(ring, cl, token, token.MAC) != nil:
		return refuse("token record changed outside the cluster")
	case token.Node != req.Node:
		return refuse("token of another node")
	case !bytes.Equal(token.Fingerprint, key[:]):
		return refuse("token of another key")
	case cl.RequireHardware && req.SealKind == string(seal.Software):
		return refuse("this cluster requires a hardware seal")
	}
	if level := r.store.Level(); req.Level < level {
		return nil, fmt.Errorf("%w (it knows levels up to %d, the cluster is at %d)", ErrTooOld, req.Level, level)
	}
	if m, ok := r.store.Member(req.Node); ok && bytes.Equal(m.Key, req.PublicKey) && token.Used {
		if slices.Contains(r.voters(), req.Node) {
			// Majorities have counted on this voter's log. Without that log it could elect a leader that lacks acknowledged
			// records.
			return refuse("this node was a voter and its data directory is gone: hizo cluster remove " + req.Node + " before it joins again")
		}
		// The answer to the first call was lost, or the leader could not reach the node at the address that it gave.
		announcement := &peerpb.AnnounceRequest{PeerAddr: req.PeerAddr, ClientAddr: req.ClientAddr, Level: req.Level}
		if err := r.takeAnnouncement(ctx, m, announcement); err != nil {
			return nil, err
		}
		return r.joined(cl), nil
	}
	if m, ok := r.store.Member(req.Node); ok {
		return refuse("a member has this name, with " + sameKey(m, req.PublicKey) + " key: if its disk is gone, hizo cluster remove " + req.Node + " and make a new token")
	}
	// Apply checks these too, but it writes a record each time.
	if token.Used {
		return refuse("token was used")
	}
	if token.Expires <= r.store.Time() {
		return refuse("token has expired")
	}
	member := fsm.Member{ID: req.Node, PeerAddr: req.PeerAddr, ClientAddr: req.ClientAddr, Key: req.PublicKey, SealKind: req.SealKind, NonVoter: token.NonVoter, Level: req.Level}
	if member.MAC, err = makeMAC(ring, cl, member); err != nil {
		return nil, err
	}
	result, err := r.leader.Propose(ctx, fsm.Command{
		Principal: "node/" + req.Node,
		Reads:     []fsm.Read{{Object: fsm.ObjMember(req.Node), Index: r.store.Index(fsm.ObjMember(req.Node))}},
		Audits:    []fsm.Audit{{Action: "join", Resource: "node/" + req.Node, Decision: fsm.Allowed}},
		Body:      &fsm.MemberJoin{Token: hash, Member: member},
	})
	if err != nil {
		return nil, err
	}
	switch result.Code {
	case fsm.CodeOK:
		r.refreshDirectory() // now, because the leader dials the new node at once
		return r.joined(cl), nil
	case fsm.CodeUsed:
		return nil, fmt.Errorf("token was used: %w", ErrJoinToken)
	case fsm.CodeExpired:
		return nil, fmt.Errorf("token has expired: %w", ErrJoinToken)
	case fsm.CodeSuperseded, fsm.CodeClock, fsm.CodeFenced, fsm.CodeSealed:
		return nil, codeError(result)
	}
	return nil, fmt.Errorf("%w: %w", ErrJoinToken, codeError(result))
}

func sameKey(m fsm.Member, key []byte) string {
	if bytes.Equal(m.Key, key) {
		return "this"
	}
	return "another"
}

// joined is the answer to a node that was admitted. It names the members that will open Raft streams to it.
func (r *MembershipManager) joined(cl fsm.Cluster) *peerpb.JoinReply {
	reply := &peerpb.JoinReply{Cluster: cl.ID[:]}
	for _, p := range peersOf(r.store.Members(), r.mayVote) {
		if p.Raft {
			reply.Members = append(reply.Members, &peerpb.Member{Id: p.ID, PeerAddr: p.Addr, Key: p.Key[:]})
		}
	}
	reply.Index = r.store.Position().Index // read after the members, so that a state of this index is not older than they are
	return reply
}

var errNodeName = errors.New("a node's name has 1 to 64 characters of a-z, 0-9, '-', '_' and '.', a letter or digit at both ends, no two dots in a row")

// nodeName is the same rule as that of api/name.Node, which this package must not import.
func nodeName(s string) bool {
	alnum := func(c byte) bool { return c >= 'a' && c <= 'z' || c >= '0' && c <= '9' }
	if s == "" || len(s) > 64 || !alnum(s[0]) || !alnum(s[len(s)-1]) || strings.Contains(s, "..") {
		return false
	}
	for i := range len(s) {
		if c := s[i]; !alnum(c) && c != '-' && c != '_' && c != '.' {
			return false
		}
	}
	return true
}
