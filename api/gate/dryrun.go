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

// Query returns a copy of the attempt for side queries. Objects read through the copy are not added
// to the original's read set, so changes to them do not make the gate retry the call.
func (a *Attempt) Query() *Attempt {
	q := *a
	q.extraReads = nil
	return &q
}

// Lookup builds a Caller for a user, workload or group, for use with RequestOf. The Caller has the
// principal's cluster-wide roles, but no login details. A group is represented as an unnamed user
// who belongs only to that group. The enabled result is false if the principal does not exist or is
// disabled.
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
