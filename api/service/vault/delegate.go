package vault

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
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
	"github.com/hizo/hizo/transport/outbound"
)

const defaultQuota = 10 // percent

// Delegate delegates a vault to a team, so that the vault can have its own SecurityEngineers. If
// the vault is already delegated, Delegate changes its quota and allowlist.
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
		before := outbound.Allowlist{Unrestricted: !delegated, Entries: d.Allow}
		if d.Allow, err = editAllowlist(d.Allow, req); err != nil {
			return nil, err
		}
		if err := checkPublisher(a, vault); err != nil {
			return nil, err
		}
		if out.Warnings = nil; !delegated || len(req.GetDisallow()) > 0 {
			after := outbound.Allowlist{Vault: vault, Entries: d.Allow}
			if out.Warnings, err = checkSettings(ctx, vault, s.destinations(a.Store, vault), before, after); err != nil {
				return nil, err
			}
		}
		if !delegated {
			out.Warnings = append(out.Warnings, loginWarning(a.Store, vault)...)
		}
		// Record the change in full. The size limit of the request bounds it.
		call.Detail = fmt.Sprintf("quota %d%%, allow %s, disallow %s", d.Quota,
			without(d.Allow, before.Entries), without(before.Entries, d.Allow))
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

// editAllowlist applies a request's changes to a vault's allowlist, and returns the new list.
func editAllowlist(list []string, req *hizov1.DelegateRequest) ([]string, error) {
	add, err := parseEntries("allow", req.GetAllow())
	if err != nil {
		return nil, err
	}
	remove, err := parseEntries("disallow", req.GetDisallow())
	if err != nil {
		return nil, err
	}
	for _, entry := range remove {
		if !slices.Contains(list, entry) {
			return nil, apierror.NotFound("the allowlist has no entry %q: see `hizo vault list`", entry)
		}
	}
	list = without(slices.Concat(list, add), remove)
	slices.Sort(list)
	if list = slices.Compact(list); len(list) > fsm.MaxAllowed {
		return nil, apierror.Invalid("allow", "an allowlist has at most %d entries: name networks instead of hosts", fsm.MaxAllowed)
	}
	return list, nil
}

// without returns the entries of `list` that are not in `other`.
func without(list, other []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(entry string) bool { return slices.Contains(other, entry) })
}

// parseEntries returns the canonical forms of the allowlist entries in a field of a request.
func parseEntries(field string, texts []string) (entries []string, _ error) {
	for _, text := range texts {
		entry, err := outbound.ParseEntry(text)
		if err != nil {
			return nil, apierror.Invalid(field, "%q is not an allowlist entry: %v", request.Truncate(text, 200), err)
		}
		entries = append(entries, entry)
	}
	return entries, nil
}

// checkPublisher returns an error if the workload that publishes the ID token keys belongs to the
// vault. Such a vault must not be delegated.
func checkPublisher(a *gate.Attempt, vault string) error {
	a.DependOn(fsm.ObjIDProvider)
	if p, _ := a.Store.IDProvider(); strings.HasPrefix(p.Publisher, "workload/"+vault+"/") {
		return apierror.Conflict("%s publishes the keys for the ID tokens of all vaults: first name a workload of "+
			"another vault with `hizo auth id-token setup --publisher`", p.Publisher)
	}
	return nil
}

// maxNamedSettings limits how many settings are listed in the error for an allowlist change that
// would break them.
const maxNamedSettings = 10

// allowlist is the part of outbound.Allowlist that checkSettings uses.
type allowlist interface {
	Check(ctx context.Context, destinations ...string) error
}

// checkSettings rejects an allowlist change if one of the vault's settings needs a destination that
// `before` allows and `after` is not known to allow. `needed` is the result of destinations.
//
// If a failed DNS lookup leaves it unknown whether `before` allows a destination, checkSettings
// returns a warning instead, so that an administrator can remove an entry during a DNS outage.
func checkSettings(
	ctx context.Context, vault string, needed map[string][]string, before, after allowlist,
) (warnings []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, grant.LookupTimeout)
	defer cancel()
	var missing, broken, unresolved, unchecked []string
	verb := "would break"
	for _, d := range slices.Sorted(maps.Keys(needed)) {
		// Skip a destination that does not parse as an allowlist entry. It is not a valid address,
		// so the setting has never worked.
		entry, err := outbound.ParseEntry(d)
		if err != nil {
			continue
		}
		afterErr := after.Check(ctx, d)
		if afterErr == nil {
			continue
		}
		if err := before.Check(ctx, d); err == nil {
			missing, broken = append(missing, entry), append(broken, needed[d]...)
			if !isNotAllowed(afterErr) {
				verb = "cannot be checked because a DNS lookup failed, and may break"
			}
		} else if !isNotAllowed(err) {
			unresolved, unchecked = append(unresolved, entry), append(unchecked, needed[d]...)
		}
	}
	if missing != nil {
		return nil, apierror.Conflict("this allowlist %s %s: change or delete them first, or run %s",
			verb, listSettings(broken), allowCommand(vault, missing))
	}
	if unresolved != nil {
		warnings = append(warnings, fmt.Sprintf("a DNS lookup failed, so it is unknown whether this change breaks %s: "+
			"to keep them working, run %s", listSettings(unchecked), allowCommand(vault, unresolved)))
	}
	return warnings, nil
}

func isNotAllowed(err error) bool {
	e, ok := errors.AsType[*outbound.NotAllowedError](err)
	return ok && !e.Unresolved
}

// listSettings joins up to maxNamedSettings distinct names of settings.
func listSettings(names []string) string {
	slices.Sort(names)
	if names = slices.Compact(names); len(names) > maxNamedSettings {
		names = append(names[:maxNamedSettings], fmt.Sprintf("and %d more", len(names)-maxNamedSettings))
	}
	return strings.Join(names, ", ")
}

// allowCommand returns the command that adds entries to a vault's allowlist, in backquotes.
func allowCommand(vault string, entries []string) string {
	slices.Sort(entries)
	return fmt.Sprintf("`hizo vault delegate %s --allow %s`", vault,
		request.Truncate(strings.Join(slices.Compact(entries), " --allow "), 4<<10))
}

// destinations returns the destinations that a vault's allowlist must contain. It maps each
// destination to the names of the settings that need it.
func (s *Service) destinations(store *fsm.Store, vault string) map[string][]string {
	needed := map[string][]string{}
	add := func(setting string, destinations ...string) {
		for _, d := range destinations {
			needed[d] = append(needed[d], setting)
		}
	}
	if s.rotations != nil {
		for secret, r := range store.RotationsAfter(vault, "") {
			add("the rotation of "+secret, s.rotations.Destinations(r.Target, r.Options.Map())...)
		}
	}
	if s.leases != nil {
		for _, r := range store.LeaseRolesInUse(vault) { // the users of earlier revisions must still be dropped
			add("the leases of "+vault+"/"+r.Name, s.leases.Destinations(r.Target, r.Config.Map())...)
		}
	}
	for pipeline, p := range store.PipelinesAfter(vault, "") {
		list, _ := store.IDAudiences(vault, p.Name)
		for _, audience := range list.Audiences {
			add("the ID tokens of "+pipeline, outbound.Audience+audience.Name)
		}
	}
	return needed
}

// loginWarning returns a warning if a newly delegated vault has claim bindings. Jobs that log in
// through those bindings must now name their vault.
func loginWarning(store *fsm.Store, vault string) []string {
	for binding := range store.ClaimBindingsAfter(vault, "") {
		return []string{fmt.Sprintf("jobs that log in through a binding such as %s must now name their vault, with --pipeline or --as", binding)}
	}
	return nil
}
