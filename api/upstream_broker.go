package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// upstreamUse is a call of a broker, or of `hizo upstream check`.
type upstreamUse struct {
	name  name.Upstream
	check bool

	// Of one round. They are set only for a caller who is allowed, so others can't learn what is behind a name.
	stored fsm.Upstream
	found  bool
}

func useUpstream(vault, upstream string, check bool) (*upstreamUse, error) {
	n, err := upstreamName(vault, upstream)
	return &upstreamUse{name: n, check: check}, err
}

func (u *upstreamUse) prepare(r *gate.Round) error {
	u.stored, u.found = fsm.Upstream{}, false
	t := onUpstream(policy.Connect, u.name)
	if u.check {
		t.Action = policy.UpstreamCheck
	}
	r.DependOn(fsm.ObjPolicies) // the gate has to decide by the same policies as Allows
	if err := r.SetSubjects([]gate.Subject{t}); err != nil {
		return err
	}
	if allowed, err := r.Allows(t); !allowed {
		return err
	}
	stored, found, err := findUpstream(r, u.name)
	if err != nil {
		return err
	}
	r.Subjects[0].Resource = upstreamResource(stored)
	allowed, err := r.Allows(r.Subjects[0])
	if allowed {
		u.stored, u.found = stored, found
	}
	return err
}

// releases has the record name the secret or the lease role that is released, because people ask the audit log by that name. The
// policies still decide about the upstream.
func (u *upstreamUse) releases(r *gate.Round, what string) {
	if what != "" {
		r.Subjects[0].Name, r.Subjects[0].Detail = u.name.Vault+"/"+what, detailThrough+u.name.String()
	} else if u.found {
		r.Subjects[0].Detail = detailNoValues
	}
}

// usable is the first step of each Body.
func (u *upstreamUse) usable(r *gate.Round) error {
	if !u.found {
		return noUpstream(u.name)
	}
	if u.check {
		return mayUseCredentials(r, u.stored)
	}
	return nil
}

// prepareLease is prepare for getting a lease.
func (u *upstreamUse) prepareLease(r *gate.Round) error {
	err := u.prepare(r)
	if err == nil {
		u.releases(r, u.stored.LeaseRole)
	}
	return err
}

// prepareRenewal is prepare for renewing a lease, which releases nothing.
func (u *upstreamUse) prepareRenewal(r *gate.Round) error {
	err := u.prepare(r)
	if err == nil {
		r.Subjects[0].Detail = detailRenew
	}
	return err
}

// coversLease refuses any role but that of the upstream. A nil u stands for a lease without an upstream.
func (u *upstreamUse) coversLease(r *gate.Round, role string) error {
	if u == nil {
		return nil
	}
	if u.found && u.stored.LeaseRole != role {
		return gate.Deny("the upstream %s does not have the lease role %s/%s", u.name, u.name.Vault, role)
	}
	return u.usable(r)
}

// ReleaseUpstream gives a broker the address and the credential, after the record has committed.
func (s *upstreamService) ReleaseUpstream(ctx context.Context, req *hizov1.ReleaseUpstreamRequest) (*hizov1.ReleaseUpstreamResponse, error) {
	u, err := useUpstream(req.GetVault(), req.GetName(), req.GetCheck())
	if err := cmp.Or(err, s.limits.text("execution", req.GetExecution())); err != nil {
		return nil, err
	}
	a, err := s.gate.Do(ctx, &gate.Call{
		Reason: req.GetExecution(),
		Prepare: func(r *gate.Round) error {
			err := u.prepare(r)
			if err == nil {
				u.releases(r, u.stored.Secret)
			}
			return err
		},
		Body: func(r *gate.Round) (fsm.Body, error) {
			if err := cmp.Or(u.usable(r), hybrid.CheckPublic(req.GetExecutionKey())); err != nil || u.stored.Secret == "" {
				return nil, err
			}
			return &fsm.ReadVersions{Refs: []fsm.Ref{{Vault: u.name.Vault, Path: u.stored.Secret}}}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	release := &hizov1.UpstreamRelease{Upstream: upstreamOut(u.stored), Fields: map[string][]byte{}}
	if u.stored.Secret != "" {
		data, err := a.Released(1)
		if err != nil {
			return nil, err
		}
		value, err := a.Decrypt(data[0])
		if err != nil {
			return nil, err
		}
		defer envelope.WipeValue(value)
		for _, field := range usedFields(u.stored) {
			if b, ok := value[field]; ok {
				release.Fields[field] = b.Reveal()
			}
		}
		rotation, _ := a.Store.Rotation(u.name.Vault, u.stored.Secret)
		release.Version, release.Disconnects = data[0].Ref.Version, rotation.Options.Map()["disconnect"] == "yes"
	}
	out := &hizov1.ReleaseUpstreamResponse{ClusterId: inject.ClusterText(a.Cluster.ID), Principal: a.Caller.Name, AuditSequence: a.Audit}
	to := inject.UpstreamTarget{Cluster: out.ClusterId, Principal: out.Principal, Upstream: u.name}
	if out.Sealed, err = inject.SealUpstream(req.GetExecutionKey(), to, release); err != nil {
		return nil, err
	}
	return out, nil
}

const (
	awaitLongest = 2 * time.Second        // well below the time that a client gives one attempt
	awaitLook    = 500 * time.Millisecond // between two looks at what changes without a record: the time, and who leads
)

// AwaitUpstream tells a broker of a change, or that it may go on. It is no watch: a follower that is cut off serves watches for some
// seconds, and a broker can't tell a silent stream from a dead one.
func (s *upstreamService) AwaitUpstream(ctx context.Context, req *hizov1.AwaitUpstreamRequest) (*hizov1.UpstreamState, error) {
	u, err := useUpstream(req.GetVault(), req.GetName(), false)
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Unrecorded: true, Prepare: u.prepare}
	for end := time.Now().Add(awaitLongest); ; {
		a, err := s.gate.Do(ctx, call) // records a denial
		if err != nil {
			return nil, err
		}
		r, err := s.gate.Recheck(ctx, a, call) // knows when the token expires
		if err != nil {
			return nil, err
		}
		state, err := u.state(r)
		if err != nil || !proto.Equal(state, req.GetHave()) || !time.Now().Before(end) {
			if err := cmp.Or(s.node.ConfirmLead(ctx), err); err != nil {
				return nil, err
			}
			return state, nil
		}
		basis, _ := r.Validity()
		outdated, stop := r.Store.Outdated(basis...)
		select {
		case <-outdated:
		case <-time.After(min(awaitLook, time.Until(end))):
		case <-ctx.Done():
			err = ctx.Err()
		case <-s.ctx.Done():
			err = apierror.New(hizov1.ReasonShutdown)
		}
		if stop(); err != nil {
			return nil, err
		}
	}
}

func (u *upstreamUse) state(r *gate.Round) (*hizov1.UpstreamState, error) {
	if err := u.usable(r); err != nil {
		return nil, err
	}
	r.DependOn(fsm.ObjSecret(u.name.Vault, u.stored.Secret))
	r.DependOn(fsm.ObjLeaseRole(u.name.Vault, u.stored.LeaseRole))
	version, ok := r.Store.UpstreamVersion(u.stored)
	if !ok {
		return nil, apierror.NotFound("the secret or the lease role of the upstream %s is deleted: ask a SecurityEngineer", u.name)
	}
	return &hizov1.UpstreamState{Revision: u.stored.Changed, Version: version}, nil
}

// RecordConnections records the counts of a broker. After a grant was withdrawn, the last counts stand in the record of the denial.
func (s *upstreamService) RecordConnections(ctx context.Context, req *hizov1.RecordConnectionsRequest) (*hizov1.RecordConnectionsResponse, error) {
	u, err := useUpstream(req.GetVault(), req.GetName(), false)
	if err := cmp.Or(err, s.limits.text("execution", req.GetExecution())); err != nil {
		return nil, err
	}
	detail := fmt.Sprint(detailCount, req.GetConnections())
	if req.GetOpening() {
		detail = fmt.Sprint(detailOpens, req.GetConnections())
	}
	if req.GetRefusedLogins() > 0 {
		detail += fmt.Sprint(", logins that the server refused ", req.GetRefusedLogins())
	}
	if _, err := s.gate.Do(ctx, &gate.Call{
		Prepare: u.prepare, Reason: req.GetExecution(), Detail: detail,
		Body: func(r *gate.Round) (fsm.Body, error) { return nil, u.usable(r) },
	}); err != nil {
		return nil, err
	}
	return &hizov1.RecordConnectionsResponse{}, nil
}

// setConsumed is SetSubjects for the secrets of a consumer. A caller who may connect to an upstream is granted its secret here, and
// nowhere else.
func setConsumed(r *gate.Round, subjects []gate.Subject) error {
	if err := r.SetSubjects(subjects); err != nil {
		return err
	}
	for i, t := range r.Subjects {
		if allowed, err := r.Allows(t); err != nil {
			return err
		} else if allowed {
			continue
		}
		of, err := name.ParseResource(t.Name)
		if err != nil {
			return err
		}
		list := upstreamsWith(r.Store, of, "")
		at := slices.IndexFunc(list, func(u fsm.Upstream) bool {
			connect := gate.Subject{Action: policy.Connect, Resource: upstreamResource(u), Name: u.Vault + "/" + u.Name}
			allowed, _ := r.Allows(connect) // the gate reports an error of the policies
			return allowed
		})
		if at < 0 {
			return nil // the call is denied, whatever the other secrets are
		}
		u, _, err := findUpstream(r, name.Upstream{Vault: list[at].Vault, Name: list[at].Name})
		if err != nil {
			return err
		}
		r.Subjects[i].Granted = u.Secret == of.Path
	}
	return nil
}

// upstreamsWith returns the upstreams that release a secret, or one field of it.
func upstreamsWith(store *fsm.Store, of name.Resource, field string) (list []fsm.Upstream) {
	for _, u := range store.UpstreamsAfter(of.Vault, "") {
		if u.Secret == of.Path && (field == "" || slices.Contains(usedFields(u), field)) {
			list = append(list, u)
		}
	}
	return list
}
