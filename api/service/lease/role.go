package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// Limits for lease roles.
const (
	maxLeaseTTL       = 90 * 24 * time.Hour
	defaultLeaseTTL   = time.Hour
	defaultLeaseMax   = 24 * time.Hour
	defaultLeaseLimit = 1000
	maxLeaseConfig    = 16 << 10 // total size of a role's options, in bytes
)

// PutRole creates or updates a lease role. It fails if a dry run shows that the role's database
// users cannot be created or dropped.
func (s *Service) PutRole(ctx context.Context, req *hizov1.PutLeaseRoleRequest) (*hizov1.LeaseRole, error) {
	if err := s.checkAvailable(); err != nil {
		return nil, err
	}
	t, err := onLeaseRole(policy.LeaseRolePut, req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	admin, err := grant.ParseAdmin(req.GetVault(), req.GetAdmin())
	if err != nil {
		return nil, err
	}
	role, err := parseLeaseRole(req, admin)
	if err != nil {
		return nil, err
	}
	// Check the options only after authorization, because the error messages reveal this node's
	// configuration.
	checked := sync.OnceValue(func() error { return s.engine.Check(req.GetKind(), req.GetConfig()) })
	t.Detail = fmt.Sprintf("%s, admin %s", request.Truncate(role.Server, fsm.MaxName), admin)
	var warning string
	tested := false
	res, err := s.gate.Do(ctx, &gate.Call{
		Subjects: []gate.Subject{t}, Mutation: req,
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if err := grant.CheckAdminSecret(a, role.Target, admin.String()); err != nil {
				return nil, err
			}
			needed := s.engine.Destinations(role.Target, req.GetConfig())
			if err := grant.CheckAllowlist(ctx, a, role.Vault, needed...); err != nil {
				return nil, err
			}
			if err := checked(); err != nil {
				return nil, apierror.Invalid("config", "%v", err)
			}
			if _, err := a.FindVault(role.Vault); err != nil {
				return nil, err
			}
			if !tested && !a.IsRetry() {
				var err error
				if warning, err = s.dryRun(ctx, role, a); err != nil {
					return nil, err
				}
				tested = true
			}
			next := role
			next.By = a.Caller.Name
			rand.Read(next.Revision[:])
			var err error
			next.MAC, err = a.MAC(next)
			return &fsm.LeaseRolePut{Role: next}, err
		},
	})
	if err != nil {
		return nil, err
	}
	stored, err := loadRole(res.Store, role.Vault, role.Name)
	if err == nil {
		stored.Warning = warning
	}
	return stored, err
}

// dryRun tests a lease role by creating and dropping a database user. It returns an error if the
// test fails because of the role's options or the privileges of the database administrator. Any
// other failure, such as an unreachable server or an incomplete secret, is only a warning, so that
// the role can be configured before the server and the secret are ready.
func (s *Service) dryRun(ctx context.Context, role fsm.LeaseRole, a *gate.Attempt) (warning string, err error) {
	if err := request.WaitForServer(ctx, a.Account()); err != nil {
		return "", err
	}
	slot, err := s.probes.Acquire(ctx, a.Account(), 1)
	if err != nil {
		return "", err
	}
	defer slot.Release()
	admin, err := s.engine.ReleaseAdmin(ctx, s.node, role, fmt.Sprintf("for a dry run of %s/%s at %s by %s",
		role.Vault, role.Name, request.Truncate(role.Server, fsm.MaxName), a.Caller.Name))
	if err == nil {
		defer admin.Wipe()
		err = s.engine.DryRun(ctx, role, admin)
	} else if errors.Is(err, lease.ErrAdmin) {
		return fmt.Sprintf("%v: %s/%s: store its fields username and password with `hizo secret put`", lease.ErrAdmin,
			role.Vault, role.AdminPath), nil
	} else {
		return "", err
	}
	switch {
	case err == nil:
		return "", nil
	case target.IsPermanent(err) && target.AdminLogin(admin.Value).IsSet():
		return "", apierror.Invalid("config", "the role was not stored, because its dry run failed: %s",
			s.engine.SafeMessage(err))
	}
	return s.engine.SafeMessage(err), ctx.Err()
}

// parseLeaseRole validates a request and converts it to a role.
func parseLeaseRole(req *hizov1.PutLeaseRoleRequest, admin name.Resource) (fsm.LeaseRole, error) {
	ttl := cmp.Or(req.GetTtlSeconds(), int64(defaultLeaseTTL/time.Second))
	longest := cmp.Or(req.GetMaxTtlSeconds(), max(ttl, int64(defaultLeaseMax/time.Second)))
	limit := cmp.Or(req.GetLimit(), defaultLeaseLimit)
	role := fsm.LeaseRole{
		Vault: req.GetVault(), Name: req.GetName(), Target: req.GetKind(),
		Config:    fsm.NewTargetOptions(req.GetConfig()),
		AdminPath: admin.Path, DefaultTTL: ttl * 1000, MaxTTL: longest * 1000, Limit: limit,
	}
	switch {
	case ttl < 1 || ttl > int64(maxLeaseTTL/time.Second):
		return role, apierror.Invalid("ttl_seconds", "a lease lasts from 1 second to %s", maxLeaseTTL)
	case longest < ttl || longest > int64(maxLeaseTTL/time.Second):
		return role, apierror.Invalid("max_ttl_seconds",
			"the maximum is at least the time of one lease, and at most %s", maxLeaseTTL)
	case limit > fsm.MaxRoleLeases:
		return role, apierror.Invalid("limit", "a role has at most %d leases at a time", fsm.MaxRoleLeases)
	case len(role.Config) > fsm.MaxLeaseOptions || role.Config.Size() > maxLeaseConfig:
		return role, apierror.Invalid("config", "a role has at most %d options of %d bytes together",
			fsm.MaxLeaseOptions, maxLeaseConfig)
	}
	role.Server = lease.Server(role.Target, req.GetConfig())
	return role, nil
}

func loadRole(store *fsm.Store, vault, role string) (*hizov1.LeaseRole, error) {
	r, ok := store.LeaseRole(vault, role)
	if !ok {
		return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "lease role "+vault+"/"+role)
	}
	return leaseRoleToProto(store, r), nil
}

func leaseRoleToProto(store *fsm.Store, r fsm.LeaseRole) *hizov1.LeaseRole {
	_, leases, _ := store.LeaseTerms(r.Revision)
	return &hizov1.LeaseRole{
		Vault: r.Vault, Name: r.Name, Kind: r.Target, Config: r.Config.Map(),
		Admin: r.Vault + "/" + r.AdminPath, TtlSeconds: r.DefaultTTL / 1000, MaxTtlSeconds: r.MaxTTL / 1000,
		Limit: r.Limit, By: r.By, ChangedUnix: r.Created / 1000, Leases: leases,
	}
}

// ListRoles lists the lease roles of a vault, or of all vaults of the caller.
func (s *Service) ListRoles(
	ctx context.Context, req *hizov1.ListLeaseRolesRequest,
) (*hizov1.ListLeaseRolesResponse, error) {
	t, err := request.OnVaults(policy.LeaseRoleList, req.GetVault())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.ListLeaseRolesResponse, error) {
			vaults, err := res.Vaults(policy.LeaseRoleList, req.GetVault())
			if err != nil {
				return nil, err
			}
			roles := gate.InVaults(vaults, req.GetAfter(), res.Store.LeaseRolesAfter)
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), roles,
				func(r fsm.LeaseRole) *hizov1.LeaseRole { return leaseRoleToProto(res.Store, r) })
			return &hizov1.ListLeaseRolesResponse{Roles: items, Next: next}, nil
		})
}

// GetRole returns one lease role.
func (s *Service) GetRole(ctx context.Context, req *hizov1.LeaseRoleRequest) (*hizov1.LeaseRole, error) {
	t, err := onLeaseRole(policy.LeaseRoleList, req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.LeaseRole, error) {
			return loadRole(res.Store, req.GetVault(), req.GetName())
		})
}

// DeleteRole removes a lease role and revokes its leases.
func (s *Service) DeleteRole(
	ctx context.Context, req *hizov1.LeaseRoleRequest,
) (*hizov1.DeleteLeaseRoleResponse, error) {
	t, err := onLeaseRole(policy.LeaseRoleDelete, req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if _, err := s.gate.Do(ctx, &gate.Call{
		Subjects: []gate.Subject{t}, Mutation: req,
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.LeaseRoleDelete{Vault: req.GetVault(), Name: req.GetName()}, nil
		},
	}); err != nil {
		return nil, err
	}
	return &hizov1.DeleteLeaseRoleResponse{}, nil
}
