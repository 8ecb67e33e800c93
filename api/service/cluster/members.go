package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/attention"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// Limits for membership changes.
const (
	maxStabilize = time.Hour
	// minCleanUp is the shortest configurable delay before an unreachable member is removed. The
	// delay is long enough for a node restart, but may be too short for an upgrade. See
	// docs/operate/membership.md.
	minCleanUp = 30 * time.Second
	maxCleanUp = 366 * 24 * time.Hour

	voteWait = 5 * time.Second // how long Promote and Demote wait for Raft's configuration to change
)

const maxVersion = 100 // bytes of a member's build version that are shown

// Members lists the members.
func (s *Service) Members(ctx context.Context, _ *hizov1.MembersRequest) (*hizov1.MembersResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.ClusterMembers)},
	}, func(*gate.Result) (*hizov1.MembersResponse, error) {
		out := &hizov1.MembersResponse{}
		if b, _ := s.node.Store().LastBackup(); b.Verified != 0 {
			out.VerifiedBackupUnix = new(b.Verified / 1000)
		}
		st := s.node.Status()
		for _, m := range st.Members {
			out.Members = append(out.Members, memberToProto(st, m))
		}
		return out, nil
	})
}

func memberToProto(st cluster.Status, m cluster.MemberStatus) *hizov1.Member {
	out := &hizov1.Member{
		Id: m.ID, PeerAddr: m.PeerAddr, ClientAddr: m.ClientAddr, KeyFingerprint: keyFingerprint(m.Key),
		SealKind: m.SealKind, Approved: m.Approved, Quarantined: m.Quarantined, Voter: m.Voter,
		Leader: m.ID == st.Leader.ID, HoldsShare: m.HasShare, NonVoter: m.NonVoter, Level: m.Level,
		UnreachableMs: m.UnreachableFor.Milliseconds(), AppliedIndex: m.AppliedIndex, LagMs: m.Behind.Milliseconds(),
		Working: attention.Working(m),
	}
	services := m.Report.GetServices()
	if services.GetVersion() != "" {
		out.Version = new(request.Truncate(services.GetVersion(), maxVersion))
	}
	if services.GetWebExpires() != 0 {
		out.WebCertificateExpiresUnix = new(services.GetWebExpires())
	}
	if cert, err := cluster.ParseCertificate(m.ClientCert); err == nil {
		out.CertificateExpiresUnix = new(cert.NotAfter.Unix())
	}
	return out
}

func keyFingerprint(pkix []byte) string {
	sum := sha256.Sum256(pkix)
	return hex.EncodeToString(sum[:])
}

// findMember returns the current status of one member.
func (s *Service) findMember(id string) (*hizov1.Member, error) {
	st := s.node.Status()
	for _, m := range st.Members {
		if m.ID == id {
			return memberToProto(st, m), nil
		}
	}
	return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "node "+id)
}

func onNode(action policy.Action, id string) gate.Subject {
	return gate.OnIdentity(action, name.Principal{Kind: name.KindNode, Name: id})
}

// CreateJoinToken creates a token with which a node can ask to join the cluster. Only the node that
// holds the key named in the request can use the token.
func (s *Service) CreateJoinToken(
	ctx context.Context, req *hizov1.JoinTokenRequest,
) (*hizov1.JoinTokenResponse, error) {
	if _, err := name.Node(req.GetNode()); err != nil {
		return nil, err
	}
	var fingerprint [32]byte
	raw, err := hex.DecodeString(req.GetKeyFingerprint())
	if err != nil || len(raw) != len(fingerprint) {
		return nil, apierror.Invalid("key_fingerprint",
			"send the 64 hex digits of the joining node's key: its data directory holds them in the file identity")
	}
	copy(fingerprint[:], raw)
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), 7*24*time.Hour)
	if err != nil {
		return nil, err
	}
	t := onNode(policy.ClusterJoinToken, req.GetNode())
	t.Detail = "key " + hex.EncodeToString(raw)
	if req.GetNonVoter() {
		t.Detail += ", no vote"
	}
	var text string
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			var body fsm.JoinTokenPut
			if _, there := a.Store.Member(req.GetNode()); there {
				return nil, apierror.Conflict("%s is a member: if it is to be replaced, because its disk or its HSM is gone, `hizo cluster remove %s` first", req.GetNode(), req.GetNode())
			}
			var err error
			text, body, err = s.node.Membership().NewJoinToken(req.GetNode(), fingerprint, ttl, req.GetNonVoter())
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	if res.Duplicate { // the join token is not stored, so a retry can't return it
		return nil, apierror.New(hizov1.ReasonResponseLost)
	}
	return &hizov1.JoinTokenResponse{Token: text, ExpiresUnix: (res.Now + ttl.Milliseconds()) / 1000}, nil
}

// Approve allows a member to hold a share of the root key. The request must include the member's
// key fingerprint, so that a different node that joined under the same name is not approved by
// mistake.
func (s *Service) Approve(ctx context.Context, req *hizov1.ApproveRequest) (*hizov1.Member, error) {
	if _, err := name.Node(req.GetNode()); err != nil {
		return nil, err
	}
	want := strings.ToLower(req.GetKeyFingerprint())
	if raw, err := hex.DecodeString(want); err != nil || len(raw) != sha256.Size {
		return nil, apierror.Invalid("key_fingerprint",
			"name the key that is approved by its 64 hex digits: `hizo cluster members` shows it, the node's data directory holds it in the file identity")
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{onNode(policy.ClusterApprove, req.GetNode())},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			a.DependOn(fsm.ObjMember(req.GetNode()))
			m, ok := a.Store.Member(req.GetNode())
			if !ok {
				return nil, apierror.NotFound("node %s not found: start it with its join token first",
					req.GetNode())
			}
			if want != keyFingerprint(m.Key) {
				return nil, apierror.Invalid("key_fingerprint",
					"the key of %s is %s, not the one given: find out which node this is before approving it", m.ID,
					keyFingerprint(m.Key))
			}
			body, err := s.node.Membership().ApproveBody(m.ID, m.Key)
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	return s.findMember(req.GetNode())
}

// Quarantine revokes or restores a member's access to the cluster's keys. The last member that can
// serve clients cannot be quarantined, because no node could then lift the quarantine.
func (s *Service) Quarantine(ctx context.Context, req *hizov1.QuarantineRequest) (*hizov1.Member, error) {
	if _, err := name.Node(req.GetNode()); err != nil {
		return nil, err
	}
	t := onNode(policy.ClusterQuarantine, req.GetNode())
	if req.GetLift() { // lifting a quarantine restores access to the keys, so it needs its own permission
		t = onNode(policy.ClusterLift, req.GetNode())
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			a.DependOn(fsm.ObjMember(req.GetNode()))
			for _, voter := range s.node.Membership().VoterReadSet() {
				a.DependOn(voter)
			}
			if _, there := a.Store.Member(req.GetNode()); there && !req.GetLift() &&
				s.node.Membership().IsLastTrustedVoter(req.GetNode()) {
				return nil, apierror.Conflict("%s is the only voter that is not quarantined: without it, no client could be served, and nobody could lift the quarantine. "+
					"`hizo cluster seal` closes the whole cluster at once, until key holders unseal it", req.GetNode())
			}
			body, err := s.node.Membership().QuarantineBody(req.GetNode(), !req.GetLift())
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	return s.findMember(req.GetNode())
}

// Remove removes a member. The member is disconnected immediately, and the root key is reshared
// among the others. Remove fails if the remaining voters would not form a quorum.
func (s *Service) Remove(ctx context.Context, req *hizov1.RemoveRequest) (*hizov1.RemoveResponse, error) {
	if _, err := name.Node(req.GetNode()); err != nil {
		return nil, err
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{onNode(policy.ClusterRemove, req.GetNode())},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if err := s.checkQuorumWithout(ctx, a, req.GetNode(), true); err != nil {
				return nil, err
			}
			return &fsm.MemberRemove{ID: req.GetNode()}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.RemoveResponse{}, nil
}

// Promote makes an approved member a voter.
func (s *Service) Promote(ctx context.Context, req *hizov1.PromoteRequest) (*hizov1.Member, error) {
	return s.setVoter(ctx, req.GetNode(), true, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{onNode(policy.ClusterPromote, req.GetNode())},
	})
}

// Demote makes a voter a non-voter. It fails if too few of the other voters are reachable.
func (s *Service) Demote(ctx context.Context, req *hizov1.DemoteRequest) (*hizov1.Member, error) {
	return s.setVoter(ctx, req.GetNode(), false, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{onNode(policy.ClusterDemote, req.GetNode())},
	})
}

func (s *Service) setVoter(ctx context.Context, id string, voter bool, c *gate.Call) (*hizov1.Member, error) {
	if _, err := name.Node(id); err != nil {
		return nil, err
	}
	c.Body = func(a *gate.Attempt) (fsm.Body, error) {
		a.DependOn(fsm.ObjMember(id))
		m, ok := a.Store.Member(id)
		switch {
		case !ok:
			return nil, apierror.New(hizov1.ReasonNotFound)
		case voter && !m.Approved:
			return nil, apierror.Conflict("%s is not approved: `hizo cluster approve %s` first", id, id)
		case voter && m.Quarantined:
			return nil, apierror.Conflict("%s is quarantined: `hizo cluster quarantine --lift %s` first", id, id)
		case !voter:
			if err := s.checkQuorumWithout(ctx, a, id, false); err != nil {
				return nil, err
			}
		}
		body, err := s.node.Membership().VoteBody(id, voter)
		return &body, err
	}
	if _, err := s.gate.Do(ctx, c); err != nil {
		return nil, err
	}
	s.awaitVote(ctx, id, voter)
	return s.findMember(id)
}

// checkQuorumWithout returns an error if the cluster would lose quorum without the vote of member
// id. If another voter is removed concurrently, the API call is retried and the check runs again.
func (s *Service) checkQuorumWithout(ctx context.Context, a *gate.Attempt, id string, removed bool) error {
	for _, voter := range s.node.Membership().VoterReadSet() {
		a.DependOn(voter)
	}
	err := s.node.Membership().CheckQuorumWithout(ctx, id, removed)
	if few, ok := errors.AsType[*cluster.QuorumError](err); ok {
		return apierror.Conflict("the cluster needs the vote of %s: %s", id, few)
	}
	if _, there := a.Store.Member(id); err == nil && there && s.node.Membership().IsLastTrustedVoter(id) {
		return apierror.Conflict("all other voters are quarantined, and none of them could lead without %s: lift that first (hizo cluster quarantine --lift), or remove them", id)
	}
	return err
}

// awaitVote waits up to voteWait for the Raft configuration to change. After a timeout the change
// still completes in the background.
func (s *Service) awaitVote(ctx context.Context, id string, voter bool) {
	ctx, cancel := context.WithTimeout(ctx, voteWait)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond) // poll, because Raft does not signal configuration changes
	defer tick.Stop()
	for {
		m, err := s.findMember(id)
		if err != nil || m.GetVoter() == voter {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// GetMembership returns the membership settings.
func (s *Service) GetMembership(
	ctx context.Context, _ *hizov1.GetMembershipRequest,
) (*hizov1.MembershipSettings, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.ClusterMembers)},
	}, func(res *gate.Result) (*hizov1.MembershipSettings, error) {
		settings, set := res.Store.Membership()
		if set {
			if err := res.VerifyMAC(settings, settings.MAC, fsm.ObjMembership); err != nil {
				return nil, err
			}
		}
		return s.membershipToProto(settings, set), nil
	})
}

func (s *Service) membershipToProto(m fsm.Membership, set bool) *hizov1.MembershipSettings {
	if !set {
		m.Stabilize = s.node.Membership().Stabilize().Milliseconds()
	}
	return &hizov1.MembershipSettings{StabilizeMs: m.Stabilize, CleanUpAfterMs: m.CleanUpAfter, Set: set}
}

// SetMembership changes the settings that are present in the request.
func (s *Service) SetMembership(
	ctx context.Context, req *hizov1.SetMembershipRequest,
) (*hizov1.MembershipSettings, error) {
	stabilize, cleanUp := time.Duration(req.GetStabilizeMs())*time.Millisecond,
		time.Duration(req.GetCleanUpAfterMs())*time.Millisecond
	if req.GetStabilizeMs() < 0 || req.GetStabilizeMs() > maxStabilize.Milliseconds() {
		return nil, apierror.Invalid("stabilize_ms", "the stabilization time is between 0 and %v", maxStabilize)
	}
	if req.GetCleanUpAfterMs() != 0 &&
		(req.GetCleanUpAfterMs() < minCleanUp.Milliseconds() || req.GetCleanUpAfterMs() > maxCleanUp.Milliseconds()) {
		return nil, apierror.Invalid("clean_up_after_ms",
			"members are removed after %v at the earliest and a year at the latest, or never (0)", minCleanUp)
	}
	t := gate.OnSystem(policy.ClusterConfigure)
	if req.StabilizeMs != nil {
		t.Detail = "stabilize " + stabilize.String()
	}
	if req.CleanUpAfterMs != nil {
		t.Detail += " clean-up " + cleanUp.String()
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			a.DependOn(fsm.ObjMembership)
			next, set := a.Store.Membership()
			if !set {
				next.Stabilize = s.node.Membership().Stabilize().Milliseconds()
			} else if err := a.VerifyMAC(next, next.MAC, fsm.ObjMembership); err != nil {
				return nil, err
			}
			if req.StabilizeMs != nil {
				next.Stabilize = req.GetStabilizeMs()
			}
			if req.CleanUpAfterMs != nil {
				next.CleanUpAfter = req.GetCleanUpAfterMs()
			}
			body, err := s.node.Membership().MembershipBody(next)
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	settings, set := res.Store.Membership()
	return s.membershipToProto(settings, set), nil
}
