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

// Query returns a copy of the attempt for questions on which the command must not depend.
func (a *Attempt) Query() *Attempt {
	q := *a
	q.extraReads = nil
	return &q
}

// Lookup returns a user, workload or group with its cluster-wide roles, for use with RequestOf. How
// it logs in is unknown. A group is returned as an unnamed user who is only a member of that group.
// The result is not enabled if the principal does not exist or is disabled.
func (v View) Lookup(p name.Principal) (who *Caller, enabled bool, err error) {
	if p.Kind == name.KindGroup {
		return &Caller{Principal: name.Principal{Kind: name.KindUser}, Name: p.String(), Groups: []string{p.Name}}, true, nil
	}
	who = &Caller{Principal: p, Name: p.String()}
	if enabled, err = v.Enabled(p); err == nil {
		who.Roles, err = v.rolesOf(who.Name)
	}
	return who, enabled && err == nil, err
}
