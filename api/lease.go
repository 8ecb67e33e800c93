package api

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
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// leaseService makes users of databases for one run. The engine (cluster/lease) makes, renews and drops them at their servers.
// This service decides who may have one, and records it before and after.
type leaseService struct {
	hizov1.UnimplementedLeaseServiceServer
	gate   *gate.Gate
	limits *Limits
	log    *slog.Logger
	engine *lease.Engine // nil: this node knows no targets
	// admin releases the credential that makes the users of a role, on a record of its own. why is the detail of the record.
	admin func(ctx context.Context, role fsm.LeaseRole, why string) (lease.Admin, error)
}

func newLeaseService(g *gate.Gate, leader cluster.Leader, limits *Limits, log *slog.Logger, engine *lease.Engine) *leaseService {
	return &leaseService{gate: g, limits: limits, log: log, engine: engine, admin: func(ctx context.Context, role fsm.LeaseRole, why string) (lease.Admin, error) {
		return engine.Admin(ctx, leader, role, why)
	}}
}

// available is an error if this node knows no targets.
func (s *leaseService) available() error {
	if s.engine == nil {
		return apierror.Newf(hizov1.ReasonTarget, "this node makes no leases, because it was started without targets")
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

// making is a lease between its first record and the release of its credential.
type making struct {
	role     fsm.LeaseRole
	lease    fsm.Lease
	password secret.Bytes
	admin    lease.Admin
}

func (m *making) wipe() {
	m.password.Wipe()
	m.admin.Wipe()
}

// Issue makes a user and releases its credential, encrypted to the key of one execution. It records the lease as creating, calls
// the server, and records the lease as active. If it is interrupted in between, the lease ends by itself.
func (s *leaseService) Issue(ctx context.Context, req *hizov1.IssueLeaseRequest) (*hizov1.IssueLeaseResponse, error) {
	if err := s.available(); err != nil {
		return nil, err
	}
	t, err := onLeaseRole(policy.Lease, req.GetVault(), req.GetRole())
	if err != nil {
		return nil, err
	}
	if err := s.limits.text("execution", req.GetExecution()); err != nil {
		return nil, err
	}
	if err := leaseTTL(req.GetTtlSeconds()); err != nil {
		return nil, err
	}
	wish := &leaseWish{leaseService: s, subject: t}
	if req.GetUpstream() != "" {
		if wish.upstream, err = useUpstream(req.GetVault(), req.GetUpstream(), req.GetCheck()); err != nil {
			return nil, err
		}
	}
	m := &making{}
	defer func() { m.wipe() }()
	if _, err := s.gate.Do(ctx, &gate.Call{
		Afresh: true, Prepare: wish.prepare, Mutation: req, Reason: req.GetExecution(), Detail: detailMaking,
		Body: func(r *gate.Round) (fsm.Body, error) {
			if err := cmp.Or(wish.upstream.coversLease(r, req.GetRole()), hybrid.CheckPublic(req.GetExecutionKey())); err != nil {
				return nil, err
			}
			m.wipe()
			var err error
			if m, err = wish.open(ctx, r, req); err != nil {
				return nil, err
			}
			return &fsm.LeaseCreate{Lease: m.lease}, nil
		},
	}); err != nil {
		return nil, err
	}
	if err := s.engine.Create(ctx, m.role, m.lease, m.password, m.admin); err != nil {
		return nil, s.abandon(ctx, m, s.targetError(m.lease, "user could not be made", err))
	}
	// This decides again: a caller who has lost the right while the user was made gets nothing.
	answer, err := s.gate.Do(ctx, &gate.Call{
		Prepare: wish.prepare, Reason: req.GetExecution(),
		Body: func(r *gate.Round) (fsm.Body, error) {
			return &fsm.LeaseActivate{ID: m.lease.ID}, wish.upstream.coversLease(r, req.GetRole())
		},
	})
	if err != nil {
		return nil, s.abandon(ctx, m, overtaken(err))
	}
	return s.release(answer, req, m)
}

// overtaken is the error for a lease that ended while its user was made, because somebody revoked it or cluster time made a step.
// The client may try again, and that decides whether the caller still has the right.
func overtaken(err error) error {
	if e, ok := errors.AsType[*apierror.Error](err); ok && (e.Reason == hizov1.ReasonConflict || e.Reason == hizov1.ReasonNotFound) {
		return apierror.New(hizov1.ReasonSuperseded)
	}
	return err
}

// leaseWish is a request for a lease, or for its renewal. A pipeline with a reference to the role grants both to those who
// run it.
type leaseWish struct {
	*leaseService
	subject  gate.Subject
	upstream *upstreamUse // if set, it decides instead of subject
	pipeline string       // of the caller: VAULT/NAME, or none
}

func (w *leaseWish) prepare(r *gate.Round) (err error) {
	if w.upstream != nil {
		err = w.upstream.prepareLease(r)
	} else {
		err = r.SetSubjects([]gate.Subject{w.subject})
	}
	if err != nil {
		return err
	}
	w.pipeline = r.PipelineName()
	// The leases of a workload end with its pipeline, whichever one the call names. SetSubjects has made the decision depend on it.
	if p, runs := r.Store.PipelineOf(r.Caller.Name); runs {
		w.pipeline = p.Vault + "/" + p.Name
	}
	return nil
}

// open makes a lease and its password, and reads the credential for making the user.
func (w *leaseWish) open(ctx context.Context, r *gate.Round, req *hizov1.IssueLeaseRequest) (*making, error) {
	m := &making{}
	r.DependOn(fsm.ObjLeaseRole(req.GetVault(), req.GetRole()))
	var ok bool
	if m.role, ok = r.Store.LeaseRole(req.GetVault(), req.GetRole()); !ok {
		return m, apierror.NotFound("there is no lease role %s/%s: make it with `hizo lease role put`", req.GetVault(), req.GetRole())
	}
	if err := r.VerifyMAC(m.role, m.role.MAC, fsm.ObjLeaseRole(m.role.Vault, m.role.Name)); err != nil {
		return m, err
	}
	ttl := m.role.DefaultTTL
	if req.GetTtlSeconds() > 0 {
		ttl = req.GetTtlSeconds() * 1000
	}
	if ttl > m.role.MaxTTL {
		return m, apierror.Invalid("ttl_seconds", "leases of %s/%s last at most %s", m.role.Vault, m.role.Name, millis(m.role.MaxTTL))
	}
	var err error
	if m.admin, err = w.admin(ctx, m.role, "to make a user of "+m.role.Vault+"/"+m.role.Name+" for "+r.Caller.Name); err != nil {
		if errors.Is(err, lease.ErrAdmin) {
			return m, apierror.Newf(hizov1.ReasonTarget, "%s", err.Error())
		}
		return m, err
	}
	l := fsm.Lease{
		Vault: m.role.Vault, Role: m.role.Name, Revision: m.role.Revision, Server: m.role.Server, Principal: r.Caller.Name, Pipeline: w.pipeline,
		Issued: r.Now, Expires: r.Now + ttl, MaxExpires: r.Now + m.role.MaxTTL, AdminVersion: m.admin.Version,
	}
	token, ok := r.Store.Token(r.Caller.TokenHash[:])
	if !ok {
		return m, gate.ErrSuperseded
	}
	l.Login, l.Claims = fsm.LoginScope(token), token.Claims
	rand.Read(l.ID[:])
	l.Username, m.password = lease.NewUser(l.ID)
	l.MAC, err = r.MAC(l)
	m.lease = l
	return m, err
}

// release encrypts the credential for the client. The state does not hold the credential, so after a lost answer the client asks for
// another lease.
func (s *leaseService) release(answer *gate.Answer, req *hizov1.IssueLeaseRequest, m *making) (*hizov1.IssueLeaseResponse, error) {
	l, ok := answer.Store.Lease(m.lease.ID)
	if !ok {
		l = m.lease
	}
	out := &hizov1.IssueLeaseResponse{
		Lease: leaseOf(l), ClusterId: inject.ClusterText(answer.Cluster.ID), AuditSequence: answer.Audit,
		RenewableUnix: renewable(answer, l) / 1000,
	}
	for field, half := range map[string]struct {
		value secret.Bytes
		to    *[]byte
	}{
		name.LeaseUsername: {secret.Copy([]byte(l.Username)), &out.SealedUsername},
		name.LeasePassword: {m.password, &out.SealedPassword},
	} {
		var err error
		*half.to, err = inject.SealLease(req.GetExecutionKey(), inject.LeaseTarget{
			Cluster: out.ClusterId, Principal: l.Principal, Vault: l.Vault, Role: l.Role, Lease: out.Lease.Id, Field: field,
		}, half.value)
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// renewable returns the cluster time up to which the caller's token can renew a lease.
func renewable(answer *gate.Answer, l fsm.Lease) int64 {
	hash := answer.Caller.TokenHash[:]
	until := min(l.MaxExpires, max(answer.Caller.MaxExpires, answer.Store.LeasesUntil(hash)))
	if token, _ := answer.Store.Token(hash); token.Method == gate.MethodCertificate && len(token.Claims) > 0 {
		key, _ := hex.DecodeString(token.Claims[0].Value)
		if c, ok := answer.Store.Certificate(key); ok { // the token ends with its certificate
			until = min(until, c.Expires)
		}
	}
	return until
}

// abandon ends a lease whose credential will not be released, without waiting for its deadline. A node that has lost its lead can't
// record that. It drops the user itself, because it may have been suspended for so long that the others have forgotten the lease.
// Nobody has the password.
func (s *leaseService) abandon(ctx context.Context, m *making, why error) error {
	ctx = context.WithoutCancel(ctx)
	recording, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	err := s.gate.RecordOwn(recording, fsm.Audit{
		Action: string(policy.LeaseRevoke), Resource: m.lease.Principal, Decision: fsm.Allowed, Detail: "not released",
	}, &fsm.LeaseRevoke{ID: m.lease.ID})
	if err != nil {
		dropped := s.engine.Drop(ctx, m.role, m.lease, m.admin)
		s.log.Info("a lease that was not released ends at its deadline", "lease", fsm.LeaseText(m.lease.ID), "error", err, "dropped", dropped == nil)
	}
	return why
}

// targetError tells the client that a server did not do what was asked.
func (s *leaseService) targetError(l fsm.Lease, what string, err error) error {
	if errors.Is(err, context.Canceled) {
		return err
	}
	s.log.Warn("a lease target failed", "server", l.Server, "lease", fsm.LeaseText(l.ID), "what", what, "error", s.engine.Told(err))
	return &apierror.Error{
		Reason: hizov1.ReasonTarget, Cause: err,
		Message: fmt.Sprintf("%s/%s: the %s at its server: %s", l.Vault, l.Role, what, s.engine.Told(err)),
	}
}

// Renew extends a lease of the caller. It needs the right to lease, like the lease itself.
func (s *leaseService) Renew(ctx context.Context, req *hizov1.RenewLeaseRequest) (*hizov1.Lease, error) {
	if err := s.available(); err != nil {
		return nil, err
	}
	id, err := leaseID(req.GetId())
	if err != nil {
		return nil, err
	}
	if err := leaseTTL(req.GetTtlSeconds()); err != nil {
		return nil, err
	}
	var upstream *upstreamUse
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, ForLeaseHolders: true,
		Prepare: func(r *gate.Round) error {
			l, ok := r.Store.Lease(id)
			if !ok {
				return onLease(r, policy.LeaseList, id)
			}
			if req.GetUpstream() != "" {
				if upstream, err = useUpstream(l.Vault, req.GetUpstream(), false); err != nil {
					return err
				}
				return upstream.prepareRenewal(r)
			}
			t, err := onLeaseRole(policy.Lease, l.Vault, l.Role)
			if err != nil {
				return err
			}
			t.Detail = detailRenew
			return r.SetSubjects([]gate.Subject{t})
		},
		Body: func(r *gate.Round) (fsm.Body, error) {
			have, ok := r.Store.Lease(id)
			if !ok {
				return nil, noSuchLease(req.GetId())
			}
			if have.Principal != r.Caller.Name {
				return nil, gate.Deny("only its owner can renew the lease %s", req.GetId())
			}
			if err := upstream.coversLease(r, have.Role); err != nil {
				return nil, err
			}
			if err := r.VerifyMAC(have, have.MAC, fsm.ObjLease(id)); err != nil {
				return nil, err
			}
			role, _, ok := r.Store.LeaseTerms(have.Revision)
			if !ok {
				return nil, noSuchLease(req.GetId())
			}
			if err := r.VerifyMAC(role, role.MAC, fsm.ObjLeaseRole(role.Vault, role.Name)); err != nil {
				return nil, err
			}
			ttl := role.DefaultTTL
			if req.GetTtlSeconds() > 0 {
				ttl = req.GetTtlSeconds() * 1000
			}
			if r.Store.Time() >= have.Expires {
				return nil, apierror.Newf(hizov1.ReasonExpired, "the lease has expired: get another one")
			}
			if r.Now >= have.MaxExpires {
				return nil, apierror.Newf(hizov1.ReasonExpired, "the lease has reached the longest that its role allows: get another one")
			}
			r.DependOn(fsm.ObjLease(id))
			have.Expires = min(r.Now+ttl, have.MaxExpires)
			mac, err := r.MAC(have)
			return &fsm.LeaseRenew{ID: id, Expires: have.Expires, MAC: mac}, err
		},
	})
	if err != nil {
		return nil, leaseOver(err)
	}
	l, ok := answer.Store.Lease(id)
	role, _, known := answer.Store.LeaseTerms(l.Revision)
	if !ok || !known {
		return nil, noSuchLease(req.GetId())
	}
	// The server learns of the new expiry after the record. If that fails, the user ends earlier than the lease, and never later.
	if err := answer.VerifyMAC(role, role.MAC, fsm.ObjLeaseRole(role.Vault, role.Name)); err != nil {
		return nil, err // a forged role could have the credential sent to another server
	}
	admin, err := s.admin(ctx, role, "to renew a user of "+role.Vault+"/"+role.Name)
	if err == nil {
		defer admin.Wipe()
		err = s.engine.Renew(ctx, role, l, admin)
	}
	if err != nil {
		return nil, s.targetError(l, "user could not be renewed", err)
	}
	return leaseOf(l), nil
}

func noSuchLease(id string) error {
	return apierror.NotFound("there is no lease %s: it has ended, or never existed", id)
}

// leaseOver gives a conflict the text that fits here.
func leaseOver(err error) error {
	if e, ok := errors.AsType[*apierror.Error](err); ok && e.Reason == hizov1.ReasonConflict {
		return apierror.Newf(hizov1.ReasonExpired, "the lease is being revoked: get another one")
	}
	return err
}

func leaseID(text string) ([16]byte, error) {
	id, err := fsm.ParseLease(text)
	if err != nil {
		return id, apierror.Invalid("id", "%s", err)
	}
	return id, nil
}

// leaseTTL checks the duration that a request asks for. open compares it with the limit of the role.
func leaseTTL(seconds int64) error {
	if seconds < 0 || seconds > int64(maxLeaseTTL/time.Second) {
		return apierror.Invalid("ttl_seconds", "a lease lasts from 1 second to %s", maxLeaseTTL)
	}
	return nil
}

func millis(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

var leaseStates = map[fsm.LeaseState]string{
	fsm.LeaseCreating: "creating", fsm.LeaseActive: "active", fsm.LeaseRevoking: "revoking", fsm.LeaseDead: "dead",
}

func leaseOf(l fsm.Lease) *hizov1.Lease {
	return &hizov1.Lease{
		Id: fsm.LeaseText(l.ID), Vault: l.Vault, Role: l.Role, Principal: l.Principal, Pipeline: l.Pipeline,
		Username: l.Username, State: leaseStates[l.State], IssuedUnix: l.Issued / 1000, ExpiresUnix: l.Expires / 1000,
		MaxExpiresUnix: l.MaxExpires / 1000, Server: l.Server, AdminVersion: l.AdminVersion, Tries: l.Tries,
		NextTryUnix: l.NextTry / 1000, LastError: l.LastError, Login: l.Login, Claims: federation.Facts(l.Claims),
	}
}
