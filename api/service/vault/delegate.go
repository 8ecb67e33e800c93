package vault

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

const defaultQuota = 10 // percent

// Delegate lets a vault have its own SecurityEngineers, or changes its quota and allowlist.
func (s *Service) Delegate(ctx context.Context, req *hizov1.DelegateRequest) (*hizov1.DelegateResponse, error) {
	vault := req.GetName()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	if req.GetQuotaPercent() > 100 {
		return nil, apierror.Invalid("quota_percent", "a quota is from 1%% to 100%%")
	}
	out := &hizov1.DelegateResponse{}
	call := &gate.Call{Mutation: req, Subjects: []gate.Subject{gate.OnVault(policy.VaultDelegate, vault)}}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		if _, err := a.FindVault(vault); err != nil {
			return nil, err
		}
		d, delegated, err := a.FindDelegation(vault)
		if err != nil {
			return nil, err
		}
		d.Quota, d.By = cmp.Or(req.GetQuotaPercent(), d.Quota, defaultQuota), a.Caller.Name
		if d.Allow, err = editAllowlist(d.Allow, req); err != nil {
			return nil, err
		}
		if out.Warnings = nil; !delegated {
			out.Warnings = loginWarning(a.Store, vault)
		}
		call.Detail = fmt.Sprintf("quota %d%%, allow %s", d.Quota, request.Truncate(fmt.Sprint(d.Allow), fsm.MaxName))
		d.MAC, err = a.MAC(d)
		return &d, err
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	v, _ := res.Store.Vault(vault)
	out.Vault = vaultToProto(res.Store, v)
	addUsage(res.Store, out.Vault)
	out.Warnings = append(out.Warnings, usageWarnings(out.Vault)...)
	return out, nil
}

// editAllowlist returns a vault's allowlist after the changes of a request.
func editAllowlist(list []string, req *hizov1.DelegateRequest) ([]string, error) {
	for _, entry := range req.GetDisallow() {
		if !slices.Contains(list, entry) {
			return nil, apierror.NotFound("the allowlist has no entry %q: see `hizo vault list`", request.Truncate(entry, 200))
		}
	}
	list = slices.DeleteFunc(slices.Concat(list, req.GetAllow()), func(entry string) bool {
		return slices.Contains(req.GetDisallow(), entry)
	})
	slices.Sort(list)
	if list = slices.Compact(list); len(list) > fsm.MaxAllowed {
		return nil, apierror.Invalid("allow", "an allowlist has at most %d entries: name networks instead of hosts", fsm.MaxAllowed)
	}
	return list, nil
}

// loginWarning returns a warning if jobs log in through a binding of a newly delegated vault.
func loginWarning(store *fsm.Store, vault string) []string {
	for binding := range store.ClaimBindingsAfter(vault, "") {
		return []string{fmt.Sprintf("jobs that log in through a binding such as %s must now name their vault, with --pipeline or --as", binding)}
	}
	return nil
}
