package policy

import (
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// maxResources limits the resources in one GetPermissions call. A secret costs up to seven policy
// evaluations, and a vault up to 130.
const maxResources = 32

// GetPermissions returns the caller's permissions on vaults and secrets. It does not reveal whether
// those vaults and secrets exist.
func (s *Service) GetPermissions(
	ctx context.Context, req *hizov1.GetPermissionsRequest,
) (*hizov1.GetPermissionsResponse, error) {
	if len(req.GetResources()) > maxResources {
		return nil, apierror.Invalid("resources", "ask about at most %d at a time", maxResources)
	}
	out := &hizov1.GetPermissionsResponse{}
	_, err := s.gate.Do(ctx,
		&gate.Call{Self: policy.PolicyExplain, Detail: "own permissions", Body: func(a *gate.Attempt) (fsm.Body, error) {
			run, err := a.CallerRun()
			if err != nil {
				return nil, err
			}
			out.Items = nil
			for _, resource := range req.GetResources() {
				subjects, err := subjectsOn(a, run, resource)
				if err != nil {
					return nil, err
				}
				item := &hizov1.GetPermissionsResponse_Item{}
				for _, t := range subjects {
					if run.MarkGranted(&t); s.gate.Allows(a, t) {
						item.Actions = append(item.Actions, string(t.Action))
					}
				}
				// A caller without permissions on the vault may still have permissions on some of
				// its secrets through a custom policy.
				if len(item.Actions) == 0 && !strings.Contains(resource, "/") {
					item.SomeSecret = s.gate.AllowsSomeSecret(a, policy.Versions, resource) ||
						s.gate.AllowsSomeSecret(a, policy.Inject, resource)
				}
				out.Items = append(out.Items, item)
			}
			return nil, nil
		}})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// subjectsOn returns the permissions to check for a resource, which is VAULT, VAULT/PATH or
// VAULT/FOLDER/. For a vault, it returns policy.List on the vault. If the caller's pipeline
// references secrets in that vault that it can receive, subjectsOn adds policy.Inject on the first
// of them.
func subjectsOn(a *gate.Attempt, run *gate.Run, resource string) (subjects []gate.Subject, _ error) {
	actions := []policy.Action{
		policy.Inject, policy.Reveal, policy.Versions, policy.Put, policy.Delete, policy.Undelete, policy.Destroy,
	}
	vault, path, isSecret := strings.Cut(resource, "/")
	if !isSecret || strings.HasSuffix(path, "/") {
		_, err := name.Vault(vault)
		if err == nil && isSecret {
			_, err = name.Path(strings.TrimSuffix(path, "/"))
		}
		if err != nil {
			return nil, err
		}
		list, _, err := grant.OnSecretList(a, vault, path)
		if subjects = append(subjects, list); isSecret || err != nil {
			return subjects, err
		}
		grants := grant.SecretReferences(run)
		first := slices.IndexFunc(grants, func(ref name.Reference) bool {
			if ref.Vault != vault {
				return false
			}
			shared, _ := a.IsShared(policy.Secret(vault, ref.Path), run.Pipeline.Vault)
			return shared
		})
		if first < 0 {
			return subjects, nil
		}
		path, actions = grants[first].Path, []policy.Action{policy.Inject}
	}
	for _, action := range actions {
		t, err := request.OnSecret(action, vault, path)
		if err != nil {
			return nil, err
		}
		subjects = append(subjects, t)
	}
	return subjects, nil
}
