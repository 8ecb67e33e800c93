package gate

import (
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// Policies returns the current policy set, so that a service can evaluate what other principals
// would be allowed to do. Such an evaluation does not authorize anything.
func (a *Attempt) Policies() (*policy.Set, error) {
	set, _, err := a.gate.policies.get(a.View)
	return set, err
}

// PolicyRequestFor returns a policy request with the given principal and its roles filled in. It
// returns enabled == false if the principal does not exist or is disabled.
func (v View) PolicyRequestFor(principal string) (r policy.Request, enabled bool, err error) {
	if r.Principal, err = name.ParsePrincipal(principal); err != nil {
		return r, false, err
	}
	if enabled, err = v.Enabled(r.Principal); err == nil && enabled && policy.CanHold(r.Principal.Kind) {
		r.Roles, err = v.rolesOf(principal)
	}
	return r, enabled && err == nil, err
}
