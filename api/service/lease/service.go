// Package lease implements LeaseService, which issues, renews and revokes dynamic credentials, and
// manages lease roles. It authorizes and audits each step; package cluster/lease creates and drops
// the database users.
package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Limits *request.Limits
	Logger *slog.Logger
	Leader cluster.Leader
	Engine *lease.Engine // nil disables leases
	Probes request.Slots // limits the calls that contact another server on demand
}

// Service implements hizov1.LeaseServiceServer.
type Service struct {
	hizov1.UnimplementedLeaseServiceServer
	issuing issueQueue
	gate    *gate.Gate
	limits  *request.Limits
	log     *slog.Logger
	engine  *lease.Engine  // nil if this node is not configured to issue leases
	node    cluster.Leader // passed to the engine, which uses it to audit the secrets that it reads
	probes  request.Slots
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		issuing: issueQueue{roles: map[string]*roleQueue{}},
		gate:    c.Gate,
		limits:  c.Limits,
		log:     c.Logger,
		engine:  c.Engine,
		node:    c.Leader,
		probes:  c.Probes,
	}
}

// checkAvailable returns an error if this node is not configured to issue leases.
func (s *Service) checkAvailable() error {
	if s.engine == nil {
		return apierror.Newf(hizov1.ReasonTarget, "this node cannot issue leases, because it was started without targets")
	}
	return nil
}

func onLeaseRole(action policy.Action, vault, role string) (gate.Subject, error) {
	r := name.LeaseRole{Vault: vault, Role: role}
	if _, err := name.ParseLeaseRole(r.String()); err != nil {
		return gate.Subject{}, err
	}
	return gate.Subject{Action: action, Resource: policy.LeaseRole(vault, role), Name: r.String()}, nil
}

// pendingLease is a lease that is being issued. Its credential has not been returned to the client
// yet.
type pendingLease struct {
	role     fsm.LeaseRole
	lease    fsm.Lease
	password secret.Bytes
	admin    lease.Admin
}

func (m *pendingLease) wipe() {
	m.password.Wipe()
	m.admin.Wipe()
}

// Issue creates a database user and returns its credential, encrypted to the public key in the
// request. It commits the lease in the "creating" state, creates the user on the database server,
// and then commits the lease as "active". If Issue is interrupted in between, the lease expires on
// its own.
func (s *Service) Issue(ctx context.Context, req *hizov1.IssueLeaseRequest) (*hizov1.IssueLeaseResponse, error) {
	if err := s.checkAvailable(); err != nil {
		return nil, err
	}
	t, err := onLeaseRole(policy.Lease, req.GetVault(), req.GetRole())
	if err != nil {
		return nil, err
	}
	if err := s.limits.CheckText("execution", req.GetExecution()); err != nil {
		return nil, err
	}
	if err := checkTTL(req.GetTtlSeconds()); err != nil {
		return nil, err
	}
	leaseReq := &leaseRequest{Service: s, subject: t}
	if req.GetUpstream() != "" {
		if leaseReq.upstream, err = grant.UseUpstream(req.GetVault(), req.GetUpstream(), req.GetCheck()); err != nil {
			return nil, err
		}
	}
	var leave func() // ends the call's turn in the role's queue
	m := &pendingLease{}
	defer func() {
		if m.wipe(); leave != nil {
			leave()
		}
	}()
	if _, err := s.gate.Do(ctx, &gate.Call{
		NoReplay: true, Prepare: leaseReq.prepare, Mutation: req, Reason: req.GetExecution(),
		Detail: auditquery.DetailCreatingUser,
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if err := cmp.Or(leaseReq.upstream.CheckLeaseRole(a, req.GetRole()),
				hybrid.CheckPublic(req.GetExecutionKey())); err != nil {
				return nil, err
			}
			m.wipe()
			err := request.WaitForServer(ctx, a.Account())
			if err != nil {
				return nil, err
			}
			if leave == nil { // only authorized calls take a turn, so that others cannot block the role
				if leave, err = s.issuing.enter(ctx, t.Name+" "+cmp.Or(a.Caller.Principal.Vault(), a.Caller.Name)); err != nil {
					return nil, err
				}
			}
			if m, err = leaseReq.newLease(ctx, a, req); err != nil {
				return nil, err
			}
			return &fsm.LeaseCreate{Lease: m.lease}, nil
		},
	}); err != nil {
		return nil, err
	}
	if err := s.engine.Create(ctx, m.role, m.lease, m.password, m.admin); errors.Is(err, target.ErrBusy) {
		// The database server is busy. Return RATE_LIMITED, so that the job's client waits and then
		// requests a new lease.
		busy := apierror.RateLimited(time.Millisecond)
		busy.Message = fmt.Sprintf("%s: the user could not be created yet: %s", t.Name, s.engine.SafeMessage(err))
		return nil, s.abandon(ctx, m, "", busy)
	} else if err != nil {
		failure := ""
		if ctx.Err() == nil { // a client that has left says nothing about the server
			failure = s.engine.SafeMessage(err)
		}
		return nil, s.abandon(ctx, m, failure, s.targetError(m.lease, "user could not be created", err))
	}
	// Authorize again, because the caller may have lost the permission while the database user was
	// being created.
	res, err := s.gate.Do(ctx, &gate.Call{
		Prepare: leaseReq.prepare, Reason: req.GetExecution(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			return &fsm.LeaseActivate{ID: m.lease.ID}, leaseReq.upstream.CheckLeaseRole(a, req.GetRole())
		},
	})
	if err != nil {
		return nil, s.abandon(ctx, m, "", retryIfRevoked(err))
	}
	return s.release(res, req, m)
}

// retryIfRevoked converts err to a retryable error if the lease was revoked or expired while its
// database user was being created.
func retryIfRevoked(err error) error {
	if e, ok := errors.AsType[*apierror.Error](err); ok &&
		(e.Reason == hizov1.ReasonConflict || e.Reason == hizov1.ReasonNotFound) {
		return apierror.New(hizov1.ReasonSuperseded)
	}
	return err
}

// leaseRequest is a request to issue or renew a lease. A principal that runs a pipeline may issue
// and renew leases of any role that the pipeline references.
type leaseRequest struct {
	*Service
	subject gate.Subject
	// upstream is set if the credential proxy requests the lease for an upstream server. The caller
	// then needs permission to use that upstream, and the `subject` field is ignored.
	upstream *grant.UpstreamUse
	pipeline string // the caller's pipeline as VAULT/NAME, or ""
}

func (w *leaseRequest) prepare(a *gate.Attempt) (err error) {
	if w.upstream != nil {
		err = w.upstream.PrepareLease(a)
	} else {
		err = a.SetSubjects([]gate.Subject{w.subject})
	}
	if err != nil {
		return err
	}
	w.pipeline = a.PipelineName()
	// If the caller is a workload that runs a pipeline, attribute the lease to that pipeline, even
	// if the request names a different one.
	if p, runs := a.Store.PipelineOf(a.Caller.Name); runs {
		w.pipeline = p.Vault + "/" + p.Name
	}
	return nil
}

// newLease generates a lease and its password, and fetches the admin credential for creating the
// user.
func (w *leaseRequest) newLease(
	ctx context.Context, a *gate.Attempt, req *hizov1.IssueLeaseRequest,
) (*pendingLease, error) {
	m := &pendingLease{}
	a.DependOn(fsm.ObjLeaseRole(req.GetVault(), req.GetRole()))
	var ok bool
	if m.role, ok = a.Store.LeaseRole(req.GetVault(), req.GetRole()); !ok {
		return m, apierror.NotFound("lease role %s/%s not found: create it with `hizo lease role put`", req.GetVault(),
			req.GetRole())
	}
	if err := a.VerifyMAC(m.role, m.role.MAC, fsm.ObjLeaseRole(m.role.Vault, m.role.Name)); err != nil {
		return m, err
	}
	ttl := m.role.DefaultTTL
	if req.GetTtlSeconds() > 0 {
		ttl = req.GetTtlSeconds() * 1000
	}
	if ttl > m.role.MaxTTL {
		return m, apierror.Invalid("ttl_seconds", "leases of %s/%s last at most %s", m.role.Vault, m.role.Name,
			millis(m.role.MaxTTL))
	}
	var err error
	if m.admin, err = w.engine.ReleaseAdmin(ctx, w.node, m.role,
		"to create a user of "+m.role.Vault+"/"+m.role.Name+" for "+a.Caller.Name); err != nil {
		if errors.Is(err, lease.ErrAdmin) {
			return m, apierror.Newf(hizov1.ReasonTarget, "%s", err.Error())
		}
		return m, err
	}
	l := fsm.Lease{
		Vault: m.role.Vault, Role: m.role.Name, Revision: m.role.Revision, Server: m.role.Server,
		Principal: a.Caller.Name, Pipeline: w.pipeline,
		Issued: a.Now, Expires: a.Now + ttl, MaxExpires: a.Now + m.role.MaxTTL, AdminVersion: m.admin.Version,
	}
	if l.Upstream = req.GetUpstream(); l.Upstream != "" && req.GetCheck() {
		l.Pipeline = "" // a check is authorized by a role, whatever pipeline the request names
	}
	token, ok := a.Store.Token(a.Caller.TokenHash[:])
	if !ok {
		return m, gate.ErrSuperseded
	}
	l.Login, l.Claims = fsm.LoginScope(token), token.Claims
	// The user may have access only through a group, and only the login proves the group
	// membership. In that case, the lease must expire no later than the login.
	if l.Group = a.RunGroup(); l.Group != "" {
		l.Expires, l.MaxExpires = min(l.Expires, token.MaxExpires), min(l.MaxExpires, token.MaxExpires)
	}
	rand.Read(l.ID[:])
	l.Username, m.password = lease.NewUser(l.ID)
	l.MAC, err = a.MAC(l)
	m.lease = l
	return m, err
}

// release encrypts the credential for the client. The credential is not stored, so a client that
// loses the response must request a new lease.
func (s *Service) release(
	res *gate.Result, req *hizov1.IssueLeaseRequest, m *pendingLease,
) (*hizov1.IssueLeaseResponse, error) {
	l, ok := res.Store.Lease(m.lease.ID)
	if !ok {
		l = m.lease
	}
	sender, err := inject.NewSender(req.GetExecutionKey())
	if err != nil {
		return nil, err
	}
	out := &hizov1.IssueLeaseResponse{
		Lease: leaseToProto(l), ClusterId: inject.ClusterText(res.Cluster.ID), AuditSequence: res.Audit,
		RenewableUnix: renewableUntil(res, l) / 1000, ResponseKey: sender.EncryptedKey(),
	}
	for field, half := range map[string]struct {
		value secret.Bytes
		to    *[]byte
	}{
		name.LeaseUsername: {secret.Copy([]byte(l.Username)), &out.SealedUsername},
		name.LeasePassword: {m.password, &out.SealedPassword},
	} {
		*half.to = inject.SealLease(sender, inject.LeaseTarget{
			Cluster: out.ClusterId, Principal: l.Principal, Vault: l.Vault, Role: l.Role,
			Lease: out.Lease.Id, Field: field,
		}, half.value)
	}
	return out, nil
}

// renewableUntil returns the cluster time until which the caller's token can renew a lease.
func renewableUntil(res *gate.Result, l fsm.Lease) int64 {
	hash := res.Caller.TokenHash[:]
	until := min(l.MaxExpires, max(res.Caller.MaxExpires, res.Store.LeasesUntil(hash)))
	if token, _ := res.Store.Token(hash); token.Method == gate.MethodCertificate && len(token.Claims) > 0 {
		key, _ := hex.DecodeString(token.Claims[0].Value)
		if c, ok := res.Store.Certificate(key); ok { // the token expires with its certificate
			until = min(until, c.Expires)
		}
	}
	return until
}

// abandon revokes a lease whose credential will not be returned to the client. If the revocation
// cannot be committed, for example after a loss of leadership, this node drops the database user
// itself. It cannot rely on the new leader to drop the user, because that leader may already have
// deleted the lease. If `failure` is not empty, `hizo status` reports it for the lease's role.
func (s *Service) abandon(ctx context.Context, m *pendingLease, failure string, why error) error {
	ctx = context.WithoutCancel(ctx)
	recording, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	err := s.gate.RecordInternal(recording, fsm.Audit{
		Action: string(policy.LeaseRevoke), Resource: m.lease.Principal, Decision: fsm.Allowed, Detail: "not released",
	}, &fsm.LeaseRevoke{ID: m.lease.ID, Failure: failure})
	if err != nil {
		dropped := s.engine.Drop(ctx, m.role, m.lease, m.admin)
		s.log.Info("a lease that was not released ends at its deadline", "lease", fsm.LeaseText(m.lease.ID), "error",
			err, "dropped", dropped == nil)
	}
	return why
}

// targetError logs an error from a lease's database server, and converts it for the client.
func (s *Service) targetError(l fsm.Lease, what string, err error) error {
	if errors.Is(err, context.Canceled) {
		return err
	}
	s.log.Warn("a lease target failed", "server", l.Server, "lease", fsm.LeaseText(l.ID), "what", what, "error",
		s.engine.SafeMessage(err))
	return &apierror.Error{
		Reason: hizov1.ReasonTarget, Cause: err,
		Message: fmt.Sprintf("%s/%s: the %s at its server: %s", l.Vault, l.Role, what, s.engine.SafeMessage(err)),
	}
}

// Renew extends one of the caller's leases. Like Issue, it requires the "lease" permission.
func (s *Service) Renew(ctx context.Context, req *hizov1.RenewLeaseRequest) (*hizov1.Lease, error) {
	if err := s.checkAvailable(); err != nil {
		return nil, err
	}
	id, err := parseLeaseID(req.GetId())
	if err != nil {
		return nil, err
	}
	if err := checkTTL(req.GetTtlSeconds()); err != nil {
		return nil, err
	}
	var upstream *grant.UpstreamUse
	var visible bool
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, ForLeaseHolders: true,
		Prepare: func(a *gate.Attempt) error {
			var l fsm.Lease
			if l, visible, err = findLease(a, id); err != nil || !visible {
				a.Subjects = []gate.Subject{onMissingLease(a, policy.LeaseList, id)}
				return err
			}
			if req.GetUpstream() != "" {
				if upstream, err = grant.UseUpstream(l.Vault, req.GetUpstream(), false); err != nil {
					return err
				}
				return upstream.PrepareRenewal(a)
			}
			t, err := onLeaseRole(policy.Lease, l.Vault, l.Role)
			if err != nil {
				return err
			}
			t.Detail = auditquery.DetailRenew
			return a.SetSubjects([]gate.Subject{t})
		},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			have, ok := a.Store.Lease(id)
			if !ok || !visible {
				return nil, noSuchLease()
			}
			if have.Principal != a.Caller.Name {
				return nil, gate.Deny("only its owner can renew the lease %s", req.GetId())
			}
			if err := upstream.CheckLeaseRole(a, have.Role); err != nil {
				return nil, err
			}
			if err := a.VerifyMAC(have, have.MAC, fsm.ObjLease(id)); err != nil {
				return nil, err
			}
			role, _, ok := a.Store.LeaseTerms(have.Revision)
			if !ok {
				return nil, noSuchLease()
			}
			if err := a.VerifyMAC(role, role.MAC, fsm.ObjLeaseRole(role.Vault, role.Name)); err != nil {
				return nil, err
			}
			ttl := role.DefaultTTL
			if req.GetTtlSeconds() > 0 {
				ttl = req.GetTtlSeconds() * 1000
			}
			if a.Store.Time() >= have.Expires {
				return nil, apierror.Newf(hizov1.ReasonExpired, "the lease has expired: get another one")
			}
			if a.Now >= have.MaxExpires {
				return nil, apierror.Newf(hizov1.ReasonExpired,
					"the lease has reached the longest that its role allows: get another one")
			}
			a.DependOn(fsm.ObjLease(id))
			have.Expires = min(a.Now+ttl, have.MaxExpires)
			mac, err := a.MAC(have)
			return &fsm.LeaseRenew{ID: id, Expires: have.Expires, MAC: mac}, err
		},
	})
	if err != nil {
		return nil, expiredIfRevoking(err)
	}
	l, ok := res.Store.Lease(id)
	role, _, known := res.Store.LeaseTerms(l.Revision)
	if !ok || !known {
		return nil, noSuchLease()
	}
	// Extend the database user's expiry only after the renewal has committed, so that the database
	// user cannot outlive the lease.
	if err := res.VerifyMAC(role, role.MAC, fsm.ObjLeaseRole(role.Vault, role.Name)); err != nil {
		return nil, err // a forged role could redirect the admin credential to another server
	}
	if err := request.WaitForServer(ctx, res.Account); err != nil {
		return nil, err
	}
	if err := s.engine.Renew(ctx, s.node, role, l); err != nil {
		return nil, s.targetError(l, "user could not be renewed", err)
	}
	return leaseToProto(l), nil
}

func noSuchLease() error {
	return apierror.NotFound("lease not found: it has expired, was revoked, or never existed")
}

// expiredIfRevoking converts a CONFLICT error, which means that the lease is being revoked, to an
// EXPIRED error.
func expiredIfRevoking(err error) error {
	if e, ok := errors.AsType[*apierror.Error](err); ok && e.Reason == hizov1.ReasonConflict {
		return apierror.Newf(hizov1.ReasonExpired, "the lease is being revoked: get another one")
	}
	return err
}

func parseLeaseID(text string) ([16]byte, error) {
	id, err := fsm.ParseLease(text)
	if err != nil {
		return id, apierror.Invalid("id", "%s", err)
	}
	return id, nil
}

// checkTTL checks a requested TTL against the global maximum. The role's own maximum is checked
// later, in newLease.
func checkTTL(seconds int64) error {
	if seconds < 0 || seconds > int64(maxLeaseTTL/time.Second) {
		return apierror.Invalid("ttl_seconds", "a lease lasts from 1 second to %s", maxLeaseTTL)
	}
	return nil
}

func millis(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

var leaseStates = map[fsm.LeaseState]string{
	fsm.LeaseCreating: "creating", fsm.LeaseActive: "active", fsm.LeaseRevoking: "revoking",
	fsm.LeaseIrrevocable: "failed",
}

func leaseToProto(l fsm.Lease) *hizov1.Lease {
	return &hizov1.Lease{
		Id: fsm.LeaseText(l.ID), Vault: l.Vault, Role: l.Role, Principal: l.Principal, Pipeline: l.Pipeline,
		Username: l.Username, State: leaseStates[l.State], IssuedUnix: l.Issued / 1000, ExpiresUnix: l.Expires / 1000,
		MaxExpiresUnix: l.MaxExpires / 1000, Server: l.Server, AdminVersion: l.AdminVersion, Failures: l.Tries,
		RetryUnix: l.NextTry / 1000, LastError: l.LastError, Login: l.Login, Claims: federation.Facts(l.Claims),
	}
}
