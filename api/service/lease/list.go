package lease

import (
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// leaseSelection selects the leases to list or revoke.
type leaseSelection struct {
	// These are the arguments for fsm.Store.Leases. `of` is the kind of filter, and `name` is the
	// value to match. Both are empty to select all leases.
	of, name string
	subject  gate.Subject
}

// selectLeases parses the lease selector: a lease role, a pipeline, an identity or a claim. Callers
// need no privileges to select their own leases.
func selectLeases(action policy.Action, role, pipeline, identity, claim string) (leaseSelection, error) {
	given := 0
	for _, v := range []string{role, pipeline, identity, claim} {
		if v != "" {
			given++
		}
	}
	if given > 1 {
		return leaseSelection{}, apierror.Invalid("role",
			"name a role, a pipeline, an identity or a claim: one of them")
	}
	sel := leaseSelection{subject: gate.OnSystem(action)}
	switch {
	case role != "":
		if _, err := name.ParseLeaseRole(role); err != nil {
			return sel, err
		}
		sel.of, sel.name, sel.subject.Name, sel.subject.Detail = fsm.LeasesOfRole, role, role, "leases of the role"
	case pipeline != "":
		if _, err := name.ParseResource(pipeline); err != nil {
			return sel, err
		}
		sel.of, sel.name, sel.subject.Name, sel.subject.Detail = fsm.LeasesOfPipeline, pipeline, pipeline,
			"leases of the pipeline"
	case claim != "":
		key, value, ok := strings.Cut(claim, "=")
		if !ok || key == "" {
			return sel, apierror.Invalid("claim", "a claim is NAME=VALUE, such as slurm.job=42")
		}
		sel.of, sel.name, sel.subject.Detail = fsm.LeasesOfClaim, fsm.ClaimScope(fsm.Claim{Name: key, Value: value}),
			"leases of a claim"
	case identity != "":
		p, err := name.ParsePrincipal(identity)
		if err != nil {
			return sel, err
		}
		sel.of, sel.name, sel.subject = fsm.LeasesOfPrincipal, p.String(), gate.OnIdentity(action, p)
	}
	return sel, nil
}

// List lists all leases, or those of one role, pipeline, identity or claim.
func (s *Service) List(ctx context.Context, req *hizov1.ListLeasesRequest) (*hizov1.ListLeasesResponse, error) {
	sel, err := selectLeases(policy.LeaseList, req.GetRole(), req.GetPipeline(), req.GetIdentity(), req.GetClaim())
	if err != nil {
		return nil, err
	}
	return s.list(ctx, sel.subject, req.GetAfter(), req.GetLimit(),
		func(store *fsm.Store, after string, limit int) ([]fsm.Lease, string) {
			return store.Leases(sel.of, sel.name, after, limit)
		})
}

func (s *Service) list(
	ctx context.Context, t gate.Subject, after string, limit uint32,
	read func(*fsm.Store, string, int) ([]fsm.Lease, string),
) (*hizov1.ListLeasesResponse, error) {
	n, err := s.limits.PageSize(limit)
	if err != nil {
		return nil, err
	}
	if len(after) > 1024 {
		return nil, apierror.Invalid("after", "this is not the field \"next\" of an earlier page")
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.ListLeasesResponse, error) {
			leases := request.IterateIndex(after, func(after string, limit int) ([]fsm.Lease, string) {
				return read(res.Store, after, limit)
			})
			items, next := request.FillPage(s.limits.NewPage(n), leases, leaseToProto)
			return &hizov1.ListLeasesResponse{Leases: items, Next: next}, nil
		})
}

// onLease sets the call's authorization subject: the given action on the lease's owner. If the
// lease does not exist, the caller counts as the owner, and so gets NOT_FOUND instead of
// PERMISSION_DENIED.
func onLease(a *gate.Attempt, action policy.Action, id [16]byte) error {
	t, of := gate.OnSystem(action), ""
	if l, ok := a.Store.Lease(id); ok {
		p, err := name.ParsePrincipal(l.Principal)
		if err != nil {
			return err
		}
		t, of = gate.OnIdentity(action, p), " of "+l.Vault+"/"+l.Role
		a.Entitled = p == a.Caller.Principal
		// The lease does not exist, so treat the caller as its owner. A SecurityEngineer is already
		// authorized for all leases.
	} else if !slices.Contains(a.Caller.Roles, policy.SecurityEngineer) {
		t = gate.OnIdentity(action, a.Caller.Principal)
	}
	t.Detail = "lease " + fsm.LeaseText(id) + of
	a.Subjects = []gate.Subject{t}
	return nil
}

// Get returns one lease.
func (s *Service) Get(ctx context.Context, req *hizov1.GetLeaseRequest) (*hizov1.Lease, error) {
	id, err := parseLeaseID(req.GetId())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{
		Prepare: func(a *gate.Attempt) error { return onLease(a, policy.LeaseList, id) },
	}, func(res *gate.Result) (*hizov1.Lease, error) {
		l, ok := res.Store.Lease(id)
		if !ok {
			return nil, noSuchLease(req.GetId())
		}
		return leaseToProto(l), nil
	})
}
