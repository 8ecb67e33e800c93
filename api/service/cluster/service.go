// Package cluster implements ClusterService, which initializes, seals and unseals the cluster,
// reports its status and transfers leadership. It also manages members (members.go), verifies their
// TPM attestation (attest.go), and lets key holders recover administrative access (access.go).
package cluster

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/internal/attention"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate           *gate.Gate
	Limits         *request.Limits
	Logger         *slog.Logger
	Node           Node
	BootstrapToken string // token that authorizes Init; if empty, this node rejects Init
	Development    bool   // whether Init creates a development cluster
	Version        string // build version, for Status
}

// Service implements hizov1.ClusterServiceServer.
type Service struct {
	hizov1.UnimplementedClusterServiceServer
	gate       *gate.Gate
	node       Node
	limits     *request.Limits
	log        *slog.Logger
	logLimiter *rate.Limiter // rate-limits log lines about rejected Shamir shares

	bootstrapToken string
	development    bool
	version        string
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:           c.Gate,
		limits:         c.Limits,
		log:            c.Logger,
		node:           c.Node,
		bootstrapToken: c.BootstrapToken,
		development:    c.Development,
		version:        c.Version,
		logLimiter:     limit.LogLines(),
	}
}

// Node is the part of *cluster.Node that the service uses.
type Node interface {
	ID() string
	Initialized() bool
	Leader() (cluster.LeaderInfo, bool)
	Status() cluster.Status
	Store() *fsm.Store
	Keys() cluster.KeyManager
	Membership() cluster.MembershipManager
	Init(ctx context.Context, req cluster.InitRequest) (cluster.InitResult, error)
	TransferLeadership(ctx context.Context, to string) error
	KeepLeadership()
}

// Limits for Init requests.
const (
	enrollmentTTL = 24 * time.Hour
	maxShareText  = 4 << 10
)

// Init creates a cluster on this node. It requires the token from the node's bootstrap file. It
// returns the Shamir shares of the root key, each encrypted to its key holder.
func (s *Service) Init(ctx context.Context, req *hizov1.InitRequest) (*hizov1.InitResponse, error) {
	if err := s.gate.LimitCeremony(ctx); err != nil {
		return nil, err
	}
	if s.node.Initialized() {
		return nil, cluster.ErrAlreadyInitialized
	}
	if s.bootstrapToken == "" ||
		subtle.ConstantTimeCompare([]byte(req.GetBootstrapToken()), []byte(s.bootstrapToken)) != 1 {
		return nil, apierror.Newf(hizov1.ReasonUnauthenticated,
			"this is not the token of the node's bootstrap file: read the file on the node that is to be initialized")
	}
	recipients, err := request.ParseKeyHolders(req.GetKeyHolders())
	if err != nil {
		return nil, err
	}
	if t := req.GetThreshold(); t == 0 || int(t) > len(recipients) {
		return nil, apierror.Invalid("threshold", "the threshold is between 1 and the number of key holders, %d",
			len(recipients))
	}
	if err := s.limits.CheckText("name", req.GetName()); err != nil {
		return nil, err
	}
	if req.GetName() != "" {
		// cluster names have the same syntax as vault names
		if _, err := name.Vault(req.GetName()); err != nil {
			return nil, apierror.Invalid("name", "%s", strings.Replace(err.Error(), "vault name", "cluster name", 1))
		}
	}
	code := auth.NewToken(auth.EnrollmentCode)
	hash := code.Hash()
	status := s.node.Status()
	if req.GetRequireHardware() && status.SealKind == fsm.SealSoftware {
		return nil, apierror.Invalid("require_hardware",
			"this node's keys are in a file: configure its TPM or PKCS#11 token, or initialize without demanding hardware")
	}
	result, err := s.node.Init(ctx, cluster.InitRequest{
		Name: req.GetName(), KeyHolders: len(recipients), Threshold: int(req.GetThreshold()),
		Recipients:     req.GetKeyHolders(),
		EnrollmentHash: hash[:], EnrollmentRoles: []string{policy.SecurityEngineer}, EnrollmentTTL: enrollmentTTL,
		Development: s.development, RequireHardware: req.GetRequireHardware(),
	})
	// It is safe to show the HSM's error to the caller. The caller presented the bootstrap token,
	// and so can already read files on this node.
	if errors.Is(err, cluster.ErrInitSeal) {
		return nil, apierror.Newf(hizov1.ReasonTarget, "%v", err)
	}
	if err != nil {
		return nil, err
	}
	defer func() {
		for _, share := range result.Shares {
			share.Wipe()
		}
	}()
	out := &hizov1.InitResponse{
		ClusterId: inject.ClusterText(result.ClusterID), CaPem: result.CA, EnrollmentCode: code.Reveal(),
	}
	if stored, ok := s.node.Store().Enrollment(hash[:]); ok {
		out.EnrollmentExpiresUnix = stored.Expires / 1000
	}
	for i, share := range result.Shares {
		file, err := share.Encrypt(recipients[i])
		if err != nil {
			return nil, fmt.Errorf("encrypt the share of key holder %d: %w", i+1, err)
		}
		out.KeyHolderShares = append(out.KeyHolderShares, file)
	}
	trust, err := cluster.TrustOf(s.node.Store())
	if err != nil {
		return nil, err
	}
	out.Trust = trust.String()
	if req.GetLink() {
		out.LinkCode = s.createFirstLink(ctx)
	}
	s.log.Info("the cluster was initialized", "cluster", out.ClusterId, "node", status.ID,
		"key_holders", len(recipients),
		"threshold", req.GetThreshold())
	return out, nil
}

// Status describes this node. Unauthenticated callers get only what they need to unseal the node
// and find the leader.
func (s *Service) Status(ctx context.Context, _ *hizov1.StatusRequest) (*hizov1.StatusResponse, error) {
	st, progress := s.node.Status(), s.node.Keys().Progress()
	out := &hizov1.StatusResponse{
		NodeId: st.ID, ClusterName: st.ClusterName, Initialized: st.Initialized, Sealed: st.Sealed,
		SealFlag: st.SealedFlag,
		SealKind: string(st.SealKind), Role: "follower", LeaderId: st.Leader.ID, LeaderAddr: st.Leader.ClientAddr,
		UnsealHave: uint32(progress.Have), UnsealNeed: uint32(progress.Need),
		Development: st.Development, Version: s.version,
	}
	if st.Initialized {
		out.ClusterId = inject.ClusterText(st.ClusterID)
	}
	switch {
	case st.IsLeader:
		out.Role = "leader"
	case st.Leader.ID == "":
		out.Role = "candidate"
	}
	for _, m := range st.Members {
		if m.ID == st.ID && st.Sealed {
			out.UnsealAddr = &m.ClientAddr
		}
	}
	if !gate.HasToken(ctx) {
		return out, nil
	}
	// A healthy leader authorizes and audits the call. A follower only checks the token locally,
	// which is enough because the response describes only this node. A leader that may be unable to
	// commit an audit record also checks only locally, so that it can still report what is wrong.
	if st.Accepting && !st.Sealed && !st.Disk.Low && !st.DiskFull {
		if _, err := s.gate.Do(ctx, &gate.Call{
			Subjects: []gate.Subject{gate.OnSystem(policy.ClusterStatus)},
		}); err != nil {
			return nil, err
		}
	} else if !s.gate.IsTokenValid(ctx) {
		return out, nil
	}
	out.Term, out.LastIndex, out.AppliedIndex = st.Term, st.LastIndex, st.Applied
	out.ClusterTimeUnixMs, out.Level = s.node.Store().Time(), s.node.Store().Level()
	out.Warnings, out.Problems = warnings(st), attention.Local(st)
	if len(s.node.Store().SinkChanges()) > 0 {
		out.Warnings = append(out.Warnings,
			"a change to an audit sink or the retention is pending: see `hizo audit sink list`")
	}
	if !st.Development && s.node.Store().SecurityEngineers() == 1 {
		out.Warnings = append(out.Warnings,
			"only one SecurityEngineer is enabled: if that user leaves or forgets the password, key holders have to let another one in; grant the role to a second user")
	}
	return out, nil
}

func warnings(st cluster.Status) []string {
	var out []string
	if st.Development {
		out = append(out, "development cluster: the key holders' shares are on this machine")
	}
	voters, software, waiting := 0, 0, 0
	for _, m := range st.Members {
		if m.Voter {
			voters++
		}
		if m.SealKind == fsm.SealSoftware {
			software++
		}
		if !m.Approved {
			waiting++
		}
		if m.Report.GetSealFailing() {
			out = append(out, fmt.Sprintf(
				"the seal of %s is failing: see its log, and do not restart it until the seal works",
				m.ID))
		}
		if st.Leader.ID == "" && m.Voter && m.MissingFromGossip {
			out = append(out, fmt.Sprintf("the cluster has no leader, and the voter %s is missing", m.ID))
		}
	}
	if software > 0 {
		out = append(out, fmt.Sprintf("%d of %d members keep their keys in files, not in hardware", software,
			len(st.Members)))
	}
	if waiting > 0 {
		out = append(out, display.Plural(waiting, "member")+" waiting for `hizo cluster approve`")
	}
	if st.Initialized && st.Deal == 0 {
		out = append(out,
			"the nodes hold no shares yet: after a restart, key holders have to unseal; shares are distributed once there are three voters")
	}
	if voters == 2 {
		out = append(out, "two voters: if one is lost, so is the quorum; add a third")
	}
	return out
}

// Unseal submits one key holder's Shamir share. It requires no token, because the share is the
// credential. Rejected shares and the unsealing are audited.
func (s *Service) Unseal(ctx context.Context, req *hizov1.UnsealRequest) (*hizov1.UnsealResponse, error) {
	if err := s.gate.LimitCeremony(ctx); err != nil {
		return nil, err
	}
	p, err := s.submitShare(ctx, req.GetShare())
	if err != nil {
		if s.logLimiter.Allow() {
			s.log.Warn("a share was rejected", "client", gate.ClientAddr(ctx), "reason", apierror.From(err).Reason)
		}
		s.gate.CountRejectedShare(ctx)
		return nil, err
	}
	return &hizov1.UnsealResponse{Sealed: !p.Done, Have: uint32(p.Have), Need: uint32(p.Need)}, nil
}

func (s *Service) submitShare(ctx context.Context, text string) (cluster.UnsealProgress, error) {
	if len(text) > maxShareText {
		return cluster.UnsealProgress{}, shares.ErrText
	}
	return s.node.Keys().SubmitShare(ctx, text)
}

// Seal seals the cluster. All nodes discard their keys, and stop sending each other key shares
// until the key holders unseal the cluster.
func (s *Service) Seal(ctx context.Context, req *hizov1.SealRequest) (*hizov1.SealResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{gate.OnSystem(policy.ClusterSeal)},
		Body: func(*gate.Attempt) (fsm.Body, error) { return &fsm.SealFlag{Sealed: true}, nil },
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.SealResponse{}, nil
}

// TransferLeader transfers leadership to another voter. The audit record shows the request, not its
// outcome. A request is valid only in the Raft term in which it first arrived, so a retry cannot
// cause a second transfer.
func (s *Service) TransferLeader(
	ctx context.Context, req *hizov1.TransferLeaderRequest,
) (*hizov1.TransferLeaderResponse, error) {
	to := req.GetNode()
	t := gate.Subject{Action: policy.ClusterTransfer, Resource: policy.System()}
	if to != "" {
		if _, err := name.Node(to); err != nil {
			return nil, err
		}
		t = onNode(policy.ClusterTransfer, to)
	}
	res, err := s.gate.Do(ctx, &gate.Call{Subjects: []gate.Subject{t}})
	if err != nil {
		return nil, err
	}
	if _, ok := res.Store.Member(to); !ok && to != "" { // the node would log the unknown name
		return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "node "+to)
	}
	self := s.node.ID() + " in term "
	now := fmt.Sprint(self, s.node.Status().Term)
	first := res.FirstAttempt(ctx, now)
	if to == s.node.ID() { // the target already is the leader, for example because this call is a retry
		s.node.KeepLeadership()
		return s.currentLeader(), nil
	}
	if first != now {
		if to == "" && !strings.HasPrefix(first, self) {
			return s.currentLeader(), nil
		}
		return nil, apierror.Newf(hizov1.ReasonRequestReused,
			"there was an election since this request was first sent, and %s leads now: ask again if another node shall lead", s.node.ID())
	}
	if err := s.node.TransferLeadership(ctx, to); err != nil {
		return nil, apierror.WithObject(err, "node "+to)
	}
	return s.currentLeader(), nil
}

// CorrectTime moves cluster time back to the voters' clocks if cluster time is ahead of those
// clocks. Tokens that have already expired stay expired.
func (s *Service) CorrectTime(
	ctx context.Context, req *hizov1.CorrectTimeRequest,
) (*hizov1.CorrectTimeResponse, error) {
	if err := s.limits.CheckText("reason", req.GetReason()); err != nil {
		return nil, err
	}
	before := s.node.Store().Time()
	_, err := s.gate.Do(ctx, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.ClusterTime)}, Mutation: req, Reason: req.GetReason(),
		// The command is empty here. The node adds the voters' clock readings to it.
		Body: func(*gate.Attempt) (fsm.Body, error) { return &fsm.ClockCorrect{}, nil },
	})
	if e, ok := errors.AsType[*apierror.Error](err); ok && e.Reason == hizov1.ReasonConflict {
		return nil, apierror.Conflict("cluster time is not ahead of the voters' clocks, so there is nothing to correct")
	}
	if err != nil {
		return nil, err
	}
	return &hizov1.CorrectTimeResponse{BeforeUnixMs: before, NowUnixMs: s.node.Store().Time()}, nil
}

func (s *Service) currentLeader() *hizov1.TransferLeaderResponse {
	leader, _ := s.node.Leader()
	return &hizov1.TransferLeaderResponse{LeaderId: leader.ID, LeaderAddr: leader.ClientAddr}
}
