package lease

import (
	"context"
	"iter"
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
	object   string // database key of the role, pipeline or identity
	subject  gate.Subject
}

// selectLeases parses the lease selector, which is a lease role, a pipeline, an identity or a
// claim. Callers need no privileges to select their own leases. Users and claims do not belong to a
// vault, so selecting by them is authorized by cluster-wide roles only.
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
		r, err := name.ParseLeaseRole(role)
		if err != nil {
			return sel, err
		}
		sel.of, sel.name, sel.object = fsm.LeasesOfRole, role, fsm.ObjLeaseRole(r.Vault, r.Role)
		sel.subject.Resource, sel.subject.Name, sel.subject.Detail = policy.Vault(r.Vault), role, "leases of the role"
	case pipeline != "":
		p, err := name.ParseResource(pipeline)
		if err != nil {
			return sel, err
		}
		sel.of, sel.name, sel.object = fsm.LeasesOfPipeline, pipeline, fsm.ObjPipeline(p.Vault, p.Path)
		sel.subject.Resource, sel.subject.Name = policy.Vault(p.Vault), pipeline
		sel.subject.Detail = "leases of the pipeline"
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
		sel.of, sel.name, sel.object, sel.subject = fsm.LeasesOfPrincipal, p.String(), p.String(), gate.OnIdentity(action, p)
	}
	return sel, nil
}

// List lists the leases of the caller's vaults, or those of one role, pipeline, identity or claim.
func (s *Service) List(ctx context.Context, req *hizov1.ListLeasesRequest) (*hizov1.ListLeasesResponse, error) {
	sel, err := selectLeases(policy.LeaseList, req.GetRole(), req.GetPipeline(), req.GetIdentity(), req.GetClaim())
	if err != nil {
		return nil, err
	}
	if sel.of == "" {
		sel.subject = gate.OnVault(policy.LeaseList, "")
	}
	after := req.GetAfter()
	return s.list(ctx, sel.subject, after, req.GetLimit(), func(res *gate.Result) (leaseList, error) {
		if sel.of == "" {
			if vaults, err := res.Vaults(policy.LeaseList, ""); err != nil || !vaults.Has("") {
				return leasesInVaults(res.Store, vaults, after), err
			}
		}
		return request.IterateIndex(after, func(after string, limit int) ([]fsm.Lease, string) {
			return res.Store.Leases(sel.of, sel.name, after, limit)
		}), nil
	})
}

// leaseList yields leases with their cursors.
type leaseList = iter.Seq2[string, fsm.Lease]

// leasesInVaults yields the leases of the lease roles in the given vaults. It also yields the
// leases that these vaults hold on roles that are shared with them. A cursor has the form
// VAULT/INDEX:POSITION. POSITION is omitted after the last lease of an index.
func leasesInVaults(store *fsm.Store, vaults gate.Vaults, after string) leaseList {
	last, position, _ := strings.Cut(after, ":")
	return func(yield func(string, fsm.Lease) bool) {
		for _, vault := range vaults {
			for _, of := range []string{fsm.LeasesOfRole, fsm.LeasesOfShare} { // in sorted order
				index, from := vault+"/"+of, ""
				if index < last || index == last && position == "" {
					continue
				} else if index == last {
					from = position
				}
				for cursor, l := range request.IterateIndex(from, func(after string, limit int) ([]fsm.Lease, string) {
					return store.VaultLeases(of, vault, after, limit)
				}) {
					duplicate := of == fsm.LeasesOfShare && vaults.Has(l.Vault)
					if !duplicate && !yield(index+":"+cursor, l) {
						return
					}
				}
			}
		}
	}
}

func (s *Service) list(
	ctx context.Context, t gate.Subject, after string, limit uint32, read func(*gate.Result) (leaseList, error),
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
			leases, err := read(res)
			if err != nil {
				return nil, err
			}
			describe, err := describeFor(res)
			if err != nil {
				return nil, err
			}
			items, next := request.FillPage(s.limits.NewPage(n), leases, describe)
			return &hizov1.ListLeasesResponse{Leases: items, Next: next}, nil
		})
}

// describeFor returns a function that describes a lease to the caller. If the caller's team shares
// a lease role with another team, the caller sees who in that team holds a lease, but not the
// holder's pipeline or login.
func describeFor(res *gate.Result) (func(fsm.Lease) *hizov1.Lease, error) {
	vaults, err := res.Vaults(policy.LeaseList, "")
	return func(l fsm.Lease) *hizov1.Lease {
		if l.Principal != res.Caller.Name && !vaults.Has(l.HolderVault()) {
			l.Pipeline, l.Login, l.Claims = "", "", nil
		}
		return leaseToProto(l)
	}, err
}

// findLease returns a lease, and reports whether it exists and is visible to the caller. A lease is
// visible to its owner, and to anyone who can list leases in the vault of its role or in the vault
// of its holder. For all other callers, the lease must appear not to exist.
func findLease(a *gate.Attempt, id [16]byte) (l fsm.Lease, visible bool, _ error) {
	l, exists := a.Store.Lease(id)
	if exists && l.Principal == a.Caller.Name {
		return l, true, nil
	}
	vaults, err := a.Vaults(policy.LeaseList)
	return l, exists && (vaults.Has(l.Vault) || vaults.Has(l.HolderVault())), err
}

// onMissingLease returns the authorization subject for a lease that does not exist or that the
// caller cannot see. The caller is treated as the lease's owner, so that the call fails with
// NOT_FOUND instead of PERMISSION_DENIED.
func onMissingLease(a *gate.Attempt, action policy.Action, id [16]byte) gate.Subject {
	t := gate.OnIdentity(action, a.Caller.Principal)
	if slices.Contains(a.Caller.Roles, policy.SecurityEngineer) {
		t = gate.OnSystem(action) // exempt from the rate limit for actions that need no permission
	}
	t.Detail = "lease " + fsm.LeaseText(id)
	return t
}

// onLease sets the call's authorization subject to an action on a lease, and reports whether the
// lease is visible to the caller (see findLease). If the lease is not visible, the call must fail
// with noSuchLease.
func onLease(a *gate.Attempt, action policy.Action, id [16]byte) (visible bool, _ error) {
	l, visible, err := findLease(a, id)
	if err != nil || !visible {
		a.Subjects = []gate.Subject{onMissingLease(a, action, id)}
		return false, err
	}
	owner, err := name.ParsePrincipal(l.Principal)
	if err != nil {
		return false, err
	}
	t := gate.OnIdentity(action, owner)
	t.Detail = "lease " + fsm.LeaseText(id) + " of " + l.Vault + "/" + l.Role
	if a.Entitled = owner == a.Caller.Principal; !a.Entitled {
		vaults, err := a.Vaults(action)
		if err != nil {
			return false, err
		}
		if t.Resource = policy.Vault(l.Vault); !vaults.Has(l.Vault) {
			t.Resource = policy.Vault(l.HolderVault())
		}
	}
	a.Subjects = []gate.Subject{t}
	return true, nil
}

// Get returns one lease.
func (s *Service) Get(ctx context.Context, req *hizov1.GetLeaseRequest) (*hizov1.Lease, error) {
	id, err := parseLeaseID(req.GetId())
	if err != nil {
		return nil, err
	}
	var visible bool
	return gate.Read(ctx, s.gate, &gate.Call{
		Prepare: func(a *gate.Attempt) (err error) {
			visible, err = onLease(a, policy.LeaseList, id)
			return err
		},
	}, func(res *gate.Result) (*hizov1.Lease, error) {
		l, ok := res.Store.Lease(id)
		if !ok || !visible {
			return nil, noSuchLease()
		}
		describe, err := describeFor(res)
		if err != nil {
			return nil, err
		}
		return describe(l), nil
	})
}
