package membership

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/peer"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// JoinServer handles requests to join the cluster. Its callers are unauthenticated. For each source
// network, the first few rejections are audited individually, and further rejections are only
// counted.
type JoinServer struct {
	peerpb.UnimplementedJoiningServer
	manager    *Manager
	forward    func(ctx context.Context, cmd fsm.Command) (fsm.Result, error) // commits a record through the leader
	attempts   *limit.Limiter
	records    *limit.Limiter // rate limit for rejections that are audited individually
	malformed  limit.Rejections
	logLimiter *rate.Limiter // rate limit for log lines
}

var (
	joinAttempts = limit.LimiterConfig{
		Address: limit.Rate{Every: time.Second, Burst: 10}, Total: limit.Rate{Every: 50 * time.Millisecond, Burst: 160},
	}
	joinRecords = limit.LimiterConfig{
		Address: limit.Rate{Every: time.Minute, Burst: 5}, Total: limit.Rate{Every: 30 * time.Second, Burst: 100},
	}
	// rate limit for the audit records that summarize rejected join attempts
	joinSummaries = limit.Rate{Every: time.Minute, Burst: 10}
)

const (
	joinSummaryInterval = 10 * time.Second
	joinAuditTimeout    = 10 * time.Second // timeout for auditing a rejection, even if the caller has disconnected
)

func NewJoinServer(r *Manager, forward func(context.Context, fsm.Command) (fsm.Result, error)) *JoinServer {
	noNetworks := limit.NewKnownNetworks(nil) // no source network gets preferential rate limits
	return &JoinServer{
		manager: r, forward: forward, logLimiter: limit.LogLines(),
		attempts: limit.NewLimiter(joinAttempts, noNetworks), records: limit.NewLimiter(joinRecords, noNetworks),
	}
}

// joinRejectedError is a rejection of a join request that is recorded in the audit log.
type joinRejectedError struct{ why string }

func (e *joinRejectedError) Error() string { return e.why + ": " + replica.ErrJoinToken.Error() }
func (e *joinRejectedError) Unwrap() error { return replica.ErrJoinToken }

func (s *JoinServer) Join(ctx context.Context, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	var from netip.Addr
	if p, ok := peer.FromContext(ctx); ok {
		from = limit.AddrOf(p.Addr)
	}
	if !s.attempts.Allow(from, "").OK {
		return nil, replica.ErrOverloaded
	}
	caller, ok := s.manager.cfg.Transport.PeerOf(ctx)
	if !ok {
		return nil, replica.ErrNotAllowed
	}
	reply, err := s.manager.admit(ctx, caller.Key, req)
	if err == nil {
		return reply, nil
	}
	if rejected, ok := errors.AsType[*joinRejectedError](err); ok && s.records.Allow(from, "").OK {
		if lost := s.auditRejections(ctx, "node/"+req.Node, rejected.why+" key="+shortHex(caller.Key[:]), 1,
			[]string{limit.Network(from).String()}); lost != nil {
			return nil, lost
		}
	}
	if errors.Is(err, replica.ErrNotAllowed) {
		s.malformed.Add(from)
	}
	if s.logLimiter.Allow() {
		s.manager.log.Warn("rejected a join", "node", req.Node[:min(len(req.Node), 64)], "key", shortHex(caller.Key[:]),
			"from", from, "error", err)
	}
	return nil, err
}

// auditRejections commits one audit record that summarizes several rejected join attempts. The
// source networks are encrypted in the record, so that only users with the Auditor role can read
// them.
func (s *JoinServer) auditRejections(
	ctx context.Context, resource, detail string, count uint32, sources []string,
) error {
	cl, ok := s.manager.store.Cluster()
	if !ok {
		return replica.ErrNotInitialized
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), joinAuditTimeout)
	defer cancel()
	var from netip.Addr
	if p, err := netip.ParsePrefix(sources[0]); err == nil && len(sources) == 1 {
		from = p.Addr()
	}
	const principal, action = "anonymous", "join"
	audit := fsm.Audit{Action: action, Resource: resource, Decision: fsm.Failed, Detail: detail, Count: count}
	bind := envelope.AuditBind(principal, action, resource)
	body := envelope.AppendPrivatePart(nil, from, "", [16]byte{},
		envelope.EncodeClaims(map[string]string{"sources": strings.Join(sources, " ")}))
	ring, err := s.manager.keys.Keyring()
	if err == nil {
		audit.Generation = cl.AuditGeneration
		audit.Private, err = envelope.SealAudit(ring, cl.AuditGeneration, bind, body)
	} else { // a sealed node has no keyring, so it encrypts with the audit public key
		audit.Private, err = envelope.SealAuditTo(cl.AuditPublicKey, cl.ID, 1, bind, body)
	}
	if err != nil {
		return err
	}
	result, err := s.forward(ctx, fsm.Command{Principal: principal, Audits: []fsm.Audit{audit}})
	if err != nil {
		return err
	}
	return replica.ResultError(result)
}

// RunSummaryLoop periodically commits a summary audit record. The record holds the number of
// rejected join attempts that were not audited individually, and the number of connections that the
// transport closed because of its limits. If the commit fails, these numbers are added to the next
// summary.
func (s *JoinServer) RunSummaryLoop(ctx context.Context) {

	pace := joinSummaries.Limiter()
	var count uint64
	var sources []string
	for range replica.Every(ctx, joinSummaryInterval) {
		for _, flood := range slices.Concat(s.attempts.Drain(), s.records.Drain(), []limit.Flood{
			s.malformed.Drain(), s.manager.cfg.Transport.Limited(),
		}) {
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
		if err := s.auditRejections(ctx, "", "rejected, and counted", uint32(min(count, 1<<32-1)), sources); err != nil {
			s.manager.log.Warn("the count of rejected joins could not be recorded yet", "error", err)
			continue
		}
		count, sources = 0, nil
	}
}

// admit adds a joining node as a member, if the request contains the secret of a join token that
// was issued for that node. The key argument is the fingerprint of the node's public key.
func (mm *Manager) admit(ctx context.Context, key [32]byte, req *peerpb.JoinRequest) (*peerpb.JoinReply, error) {
	cl, ok := mm.store.Cluster()
	if !ok {
		return nil, replica.ErrNotInitialized
	}
	if sha256.Sum256(req.PublicKey) != key || !isNodeName(req.Node) || len(req.Secret) != 32 ||
		len(req.PeerAddr) > 255 || len(req.ClientAddr) > 255 || len(req.SealKind) > 32 {
		return nil, replica.ErrNotAllowed
	}
	if !mm.replica.IsLeader() {
		leader, ok := mm.store.Member(mm.replica.Leader().ID)
		if !ok {
			return nil, &replica.NotLeaderError{}
		}
		sum := sha256.Sum256(leader.Key)
		return &peerpb.JoinReply{Leader: &peerpb.Member{Id: leader.ID, PeerAddr: leader.PeerAddr, Key: sum[:]}}, nil
	}
	ring, err := mm.keys.Keyring()
	if err != nil {
		return nil, err
	}
	reject := func(why string) (*peerpb.JoinReply, error) { return nil, &joinRejectedError{why} }
	hash := joinHash(cl.ID, req.Secret)
	token, ok := mm.store.JoinToken(hash)
	switch {
	case !ok:
		return reject("unknown token")
	case replica.VerifyMAC(ring, cl, token, token.MAC) != nil:
		return reject("token record changed outside the cluster")
	case token.Node != req.Node:
		return reject("token of another node")
	case !bytes.Equal(token.Fingerprint, key[:]):
		return reject("token of another key")
	case cl.RequireHardware && req.SealKind == string(seal.Software):
		return reject("this cluster requires a hardware seal")
	}
	if level := mm.store.Level(); req.Level < level {
		return nil, fmt.Errorf("%w (it knows levels up to %d, the cluster is at %d)", replica.ErrTooOld,
			req.Level, level)
	}
	if m, ok := mm.store.Member(req.Node); ok && bytes.Equal(m.Key, req.PublicKey) && token.Used {
		if slices.Contains(mm.replica.Voters(), req.Node) {
			// A voter that has lost its log must not rejoin as a voter. With an empty log, it could
			// help elect a leader that lacks committed records.
			return reject("this node was a voter and its data directory is gone: hizo cluster remove " + req.Node +
				" before it joins again")
		}
		// The node is already a member, so this request is a retry. Either the first response was
		// lost, or the leader could not reach the node at the address that the node gave.
		announcement := &peerpb.AnnounceRequest{PeerAddr: req.PeerAddr, ClientAddr: req.ClientAddr, Level: req.Level}
		if err := mm.HandleAnnouncement(ctx, m, announcement); err != nil {
			return nil, err
		}
		return mm.joinReply(cl), nil
	}
	if m, ok := mm.store.Member(req.Node); ok {
		return reject("a member has this name, with " + describeKey(m, req.PublicKey) +
			" key: if its disk is gone, hizo cluster remove " + req.Node + " and create a new token")
	}
	// Reject a used or expired token here. The state machine would reject it too, but would add an
	// audit record for every attempt.
	if token.Used {
		return reject("token was used")
	}
	if token.Expires <= mm.store.Time() {
		return reject("token has expired")
	}
	member := fsm.Member{
		ID: req.Node, PeerAddr: req.PeerAddr, ClientAddr: req.ClientAddr, Key: req.PublicKey, SealKind: req.SealKind,
		NonVoter: token.NonVoter, Level: req.Level,
	}
	if member.MAC, err = replica.ComputeMAC(ring, cl, member); err != nil {
		return nil, err
	}
	result, err := mm.leader.Propose(ctx, fsm.Command{
		Principal: "node/" + req.Node,
		Reads:     []fsm.Read{{Object: fsm.ObjMember(req.Node), Index: mm.store.Index(fsm.ObjMember(req.Node))}},
		Audits:    []fsm.Audit{{Action: "join", Resource: "node/" + req.Node, Decision: fsm.Allowed}},
		Body:      &fsm.MemberJoin{Token: hash, Member: member},
	})
	if err != nil {
		return nil, err
	}
	switch result.Code {
	case fsm.CodeOK:
		mm.RefreshDirectory() // update the member addresses now, because Raft is about to dial the new node
		return mm.joinReply(cl), nil
	case fsm.CodeUsed:
		return nil, fmt.Errorf("token was used: %w", replica.ErrJoinToken)
	case fsm.CodeExpired:
		return nil, fmt.Errorf("token has expired: %w", replica.ErrJoinToken)
	case fsm.CodeSuperseded, fsm.CodeClock, fsm.CodeFenced, fsm.CodeSealed:
		return nil, replica.ResultError(result)
	}
	return nil, fmt.Errorf("%w: %w", replica.ErrJoinToken, replica.ResultError(result))
}

func describeKey(m fsm.Member, key []byte) string {
	if bytes.Equal(m.Key, key) {
		return "this"
	}
	return "another"
}

// joinReply builds the response for an admitted node. The response lists the members from which
// that node should accept Raft connections.
func (mm *Manager) joinReply(cl fsm.Cluster) *peerpb.JoinReply {
	reply := &peerpb.JoinReply{Cluster: cl.ID[:]}
	for _, p := range peersOf(mm.store.Members(), mm.mayVote) {
		if p.Raft {
			reply.Members = append(reply.Members, &peerpb.Member{Id: p.ID, PeerAddr: p.Addr, Key: p.Key[:]})
		}
	}
	// Read the log index after the member list, so that the state at that index contains every
	// listed member.
	reply.Index = mm.store.Position().Index
	return reply
}

var errNodeName = errors.New("a node's name has 1 to 64 characters of a-z, 0-9, '-', '_' and '.', a letter or digit at both ends, no two dots in a row")

// isNodeName reports whether s is a valid node name. It duplicates the check in api/name.Node,
// because this package must not import api/name.
func isNodeName(s string) bool {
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

func shortHex(b []byte) string { return hex.EncodeToString(b[:min(len(b), 8)]) }
