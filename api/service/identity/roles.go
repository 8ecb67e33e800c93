package identity

import (
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// GrantRole grants a role, cluster-wide or in one vault.
func (s *Service) GrantRole(ctx context.Context, req *hizov1.RoleRequest) (*hizov1.RoleResponse, error) {
	return s.changeRole(ctx, policy.RoleGrant, req, func(a *gate.Attempt, b fsm.RoleBinding) (_ fsm.Body, err error) {
		if b.Vault != "" {
			if err := checkVaultRole(a, &b); err != nil {
				return nil, err
			}
		}
		b.By, b.Created = a.Caller.Name, a.Now
		b.MAC, err = a.MAC(b)
		return &b, err
	})
}

// checkVaultRole returns a descriptive error if the state machine would reject the vault role
// binding b.
func checkVaultRole(a *gate.Attempt, b *fsm.RoleBinding) error {
	if _, err := a.FindVault(b.Vault); err != nil {
		return err
	}
	if len(a.Store.VaultRoles(b.Vault, b.Principal)) >= fsm.MaxVaultRoles {
		return apierror.Newf(hizov1.ReasonLimit, "%s has %d roles in the vault %s already: use a shorter --path",
			b.Principal, fsm.MaxVaultRoles, b.Vault)
	}
	_, delegated, err := a.FindDelegation(b.Vault)
	if err == nil && !delegated && b.Role == policy.SecurityEngineer {
		return apierror.Conflict("the vault %s is not delegated, so it can't have its own %s: run `hizo vault delegate %[1]s` first",
			b.Vault, b.Role)
	}
	return err
}

// RevokeRole revokes a role. Without a path, it revokes the role for all paths.
func (s *Service) RevokeRole(ctx context.Context, req *hizov1.RoleRequest) (*hizov1.RoleResponse, error) {
	return s.changeRole(ctx, policy.RoleRevoke, req, func(_ *gate.Attempt, b fsm.RoleBinding) (fsm.Body, error) {
		return &fsm.RoleRevoke{Role: b.Role, Principal: b.Principal, Vault: b.Vault, Path: b.Path}, nil
	})
}

// parseRole validates a request to grant or revoke a role, and returns the role's holder.
func parseRole(req *hizov1.RoleRequest) (name.Principal, error) {
	role, vault, path := req.GetRole(), req.GetVault(), req.GetPath()
	p, err := name.ParseGrantee(req.GetName())
	if err == nil && vault != "" {
		_, err = name.Vault(vault)
	}
	if err == nil && path != "" {
		_, err = name.Path(path)
	}
	switch {
	case err != nil:
		return p, err
	case !policy.IsRole(role):
		return p, apierror.Invalid("role", "unknown role; the roles are %s", strings.Join(policy.Roles(), ", "))
	case path != "" && role != policy.Writer:
		return p, apierror.Invalid("path", "only the role %s can be limited to a path", policy.Writer)
	case policy.CanHold(p, role, vault):
		return p, nil
	case role == policy.Writer && vault == "":
		return p, apierror.Invalid("vault", "the role %s is always granted in a vault: add --vault", role)
	case p.Kind == name.KindUser:
		return p, apierror.Invalid("vault", "the role %s is always cluster-wide: leave out --vault", role)
	case p.Kind == name.KindGroup:
		return p, apierror.Invalid("name", "a group can only be a %s or a %s, and only with --vault",
			policy.PipelineOwner, policy.Writer)
	}
	return p, apierror.Invalid("name", "a workload can only be a %s, and only in its own vault; it reads through a pipeline or a policy",
		policy.Writer)
}

func (s *Service) changeRole(
	ctx context.Context, action policy.Action, req *hizov1.RoleRequest,
	body func(*gate.Attempt, fsm.RoleBinding) (fsm.Body, error),
) (*hizov1.RoleResponse, error) {
	p, err := parseRole(req)
	if err != nil {
		return nil, err
	}
	b := fsm.RoleBinding{Role: req.GetRole(), Principal: p.String(), Vault: req.GetVault(), Path: req.GetPath()}
	t := gate.Subject{Action: action, Resource: policy.Role(b.Role, b.Vault), Name: b.Principal, Detail: describeRole(&b)}
	call := &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t}, Object: t.Detail + " of " + t.Name,
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			// This rule is hard-coded, so that a policy mistake cannot change who may grant roles.
			if roles, err := a.RolesIn(t); err != nil {
				return nil, err
			} else if !slices.Contains(roles, policy.SecurityEngineer) {
				return nil, gate.Deny("only the role %s can grant and revoke roles", policy.SecurityEngineer)
			}
			return body(a, b)
		},
	}
	if p.Kind != name.KindGroup {
		call.Prepare = objectIfExists(call, p, call.Object)
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	held := res.Store.Roles(b.Principal)
	if b.Vault != "" {
		held = res.Store.VaultRoles(b.Vault, b.Principal)
	}
	out := &hizov1.RoleResponse{}
	for _, b := range held {
		if b.Path == "" {
			out.Roles = append(out.Roles, b.Role)
		} else {
			out.WriterPaths = append(out.WriterPaths, b.Path)
		}
	}
	if action == policy.RoleGrant && b.Role == policy.Writer {
		// The role has already been granted, so ignore the error. If Vaults fails, the response
		// just omits the pipelines of other vaults.
		visible, _ := res.Vaults(policy.PipelineList, "")
		out.Pipelines = grant.PipelinesAffected(res.Store, &b, visible)
	}
	return out, nil
}

// describeRole returns text such as "role Writer in ml/keys".
func describeRole(b *fsm.RoleBinding) string {
	if b.Vault == "" {
		return "role " + b.Role
	}
	return "role " + b.Role + " in " + strings.TrimSuffix(b.Vault+"/"+b.Path, "/")
}

// ListRoles lists who holds which role in the caller's vaults. If the request names no vault and
// the caller has a cluster-wide permission, the list also includes the cluster-wide roles.
func (s *Service) ListRoles(ctx context.Context, req *hizov1.ListRolesRequest) (*hizov1.ListRolesResponse, error) {
	t, err := request.OnVaults(policy.RoleList, req.GetVault())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.ListRolesResponse, error) {
			vaults, err := res.Vaults(policy.RoleList, req.GetVault())
			var bindings []fsm.RoleBinding
			if vaults.Has("") {
				bindings = res.Store.Bindings()
			}
			for _, vault := range vaults {
				bindings = append(bindings, res.Store.VaultBindings(vault)...)
			}
			sorted := request.SortedAfter(account.RolesToProto(bindings), req.GetAfter(), func(b *hizov1.RoleBinding) string {
				return b.Vault + " " + b.Role + " " + b.Path + " " + b.Principal
			})
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), sorted, request.AsIs)
			return &hizov1.ListRolesResponse{Bindings: items, Next: next}, err
		})
}
