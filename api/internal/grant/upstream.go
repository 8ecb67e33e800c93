package grant

import (
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/fsm"
)

// UpstreamResource returns the policy resource for a stored upstream.
func UpstreamResource(u fsm.Upstream) policy.Resource {
	return policy.Upstream(u.Vault, u.Name).Releasing(u.Secret, u.LeaseRole)
}

// FindUpstream returns an upstream and whether it exists. If the upstream changes before the API
// call commits, the call is retried.
func FindUpstream(a *gate.Attempt, n name.Upstream) (fsm.Upstream, bool, error) {
	object := fsm.ObjUpstream(n.Vault, n.Name)
	a.DependOn(object)
	u, ok := a.Store.Upstream(n.Vault, n.Name)
	// Verify the MAC against the requested names. A record that was copied from another upstream
	// then fails verification.
	u.Vault, u.Name = n.Vault, n.Name
	if !ok {
		return u, false, nil
	}
	return u, true, a.VerifyMAC(u, u.MAC, object)
}

// CheckUpstreamCredentials checks that the caller may reveal the upstream's secrets, and returns a
// denial otherwise. It is called when a user configures or tests an upstream.
func CheckUpstreamCredentials(a *gate.Attempt, u fsm.Upstream) error {
	if u.Secret != "" {
		if err := CheckAdminSecret(a, "", u.Vault+"/"+u.Secret); err != nil {
			return err
		}
	}
	if u.LeaseRole == "" {
		return nil
	}
	a.DependOn(fsm.ObjLeaseRole(u.Vault, u.LeaseRole))
	role, ok := a.Store.LeaseRole(u.Vault, u.LeaseRole)
	if !ok {
		return apierror.NotFound("lease role %s/%s not found: create it with `hizo lease role put`",
			u.Vault, u.LeaseRole)
	}
	if role.Target != u.Kind {
		return apierror.Invalid("lease_role", "the lease role %s/%s creates users of %s: use an upstream of that kind",
			u.Vault, u.LeaseRole, role.Target)
	}
	return CheckAdminSecret(a, role.Target, role.Vault+"/"+role.AdminPath)
}

// UsedFields returns the fields of an upstream's secret that the credential proxy receives. It
// returns nil if this version of Hizo cannot parse the upstream's options.
func UsedFields(u fsm.Upstream) []string {
	p, err := proxy.New(u.Kind, u.Options.Map())
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.Fields()), func(field string) bool {
		return u.LeaseRole != "" && (field == name.LeaseUsername || field == name.LeasePassword)
	})
}

// UpstreamUse holds the state of one API call that uses an upstream. The call comes from a
// credential proxy or from `hizo upstream check`.
type UpstreamUse struct {
	Name  name.Upstream
	check bool

	// The following fields are reset whenever the call is retried. They are set only for an
	// authorized caller, so that other callers learn nothing about the upstream.
	Stored fsm.Upstream
	Found  bool
}

// UseUpstream validates the name of an upstream, and returns an UpstreamUse for it. Set the check
// argument if the call comes from `hizo upstream check`.
func UseUpstream(vault, upstream string, check bool) (*UpstreamUse, error) {
	n, err := request.ParseUpstream(vault, upstream)
	return &UpstreamUse{Name: n, check: check}, err
}

// Prepare implements gate.Call.Prepare. It loads the upstream only if the caller is allowed to use
// it.
func (u *UpstreamUse) Prepare(a *gate.Attempt) error {
	u.Stored, u.Found = fsm.Upstream{}, false
	t := request.OnUpstream(policy.Connect, u.Name)
	if u.check {
		t.Action = policy.UpstreamCheck
	}
	// The policies are evaluated twice: by Allows below, and later by package gate. Retry the call
	// if they change in between.
	a.DependOn(fsm.ObjPolicies)
	if err := a.SetSubjects([]gate.Subject{t}); err != nil {
		return err
	}
	if allowed, err := a.Allows(t); !allowed {
		return err
	}
	stored, found, err := FindUpstream(a, u.Name)
	if err != nil {
		return err
	}
	a.Subjects[0].Resource = UpstreamResource(stored)
	allowed, err := a.Allows(a.Subjects[0])
	if allowed {
		u.Stored, u.Found = stored, found
	}
	return err
}

// RecordRelease changes the call's audit record to name the secret or lease role whose credential
// is sent to the client, instead of the upstream. Auditors search by that name. Authorization is
// not affected. The `what` argument is the secret's path or the role's name, or "" if no credential
// is sent.
func (u *UpstreamUse) RecordRelease(a *gate.Attempt, what string) {
	if what != "" {
		a.Subjects[0].Name, a.Subjects[0].Detail = u.Name.Vault+"/"+what, auditquery.DetailThrough+u.Name.String()
	} else if u.Found {
		a.Subjects[0].Detail = auditquery.DetailNoValues
	}
}

// CheckUsable checks that the upstream exists. For `hizo upstream check`, it also checks that the
// caller may reveal the upstream's credential. Call it before using the upstream.
func (u *UpstreamUse) CheckUsable(a *gate.Attempt) error {
	if !u.Found {
		return request.UpstreamNotFound(u.Name)
	}
	if u.check {
		return CheckUpstreamCredentials(a, u.Stored)
	}
	return nil
}

// PrepareLease is like Prepare, for a call that issues a lease.
func (u *UpstreamUse) PrepareLease(a *gate.Attempt) error {
	err := u.Prepare(a)
	if err == nil {
		u.RecordRelease(a, u.Stored.LeaseRole)
	}
	return err
}

// PrepareRenewal is like Prepare, but for a lease renewal, which sends no credential to the client.
func (u *UpstreamUse) PrepareRenewal(a *gate.Attempt) error {
	err := u.Prepare(a)
	if err == nil {
		a.Subjects[0].Detail = auditquery.DetailRenew
	}
	return err
}

// CheckLeaseRole returns a denial if `role` is not the lease role that is configured for the
// upstream. A nil u means that the lease involves no upstream, and always passes.
func (u *UpstreamUse) CheckLeaseRole(a *gate.Attempt, role string) error {
	if u == nil {
		return nil
	}
	if u.Found && u.Stored.LeaseRole != role {
		return gate.Deny("the upstream %s does not have the lease role %s/%s", u.Name, u.Name.Vault, role)
	}
	return u.CheckUsable(a)
}

// State returns the revision of the upstream and the version of its credential.
func (u *UpstreamUse) State(a *gate.Attempt) (*hizov1.UpstreamState, error) {
	if err := u.CheckUsable(a); err != nil {
		return nil, err
	}
	a.DependOn(fsm.ObjSecret(u.Name.Vault, u.Stored.Secret))
	a.DependOn(fsm.ObjLeaseRole(u.Name.Vault, u.Stored.LeaseRole))
	version, ok := a.Store.UpstreamVersion(u.Stored)
	if !ok {
		return nil, apierror.NotFound(
			"the secret or the lease role of the upstream %s is deleted: ask a SecurityEngineer", u.Name)
	}
	return &hizov1.UpstreamState{Revision: u.Stored.Changed, Version: version}, nil
}

// SetConsumerSubjects is like Attempt.SetSubjects, for calls in which a client reports which
// secrets it uses. See ConsumerSubject.
func SetConsumerSubjects(a *gate.Attempt, subjects []gate.Subject) error {
	if err := a.SetSubjects(subjects); err != nil {
		return err
	}
	for i, t := range a.Subjects {
		var access bool
		var err error
		// If one secret is denied, the whole call will be, so skip the remaining secrets.
		if a.Subjects[i], access, err = ConsumerSubject(a, t); !access || err != nil {
			return err
		}
	}
	return nil
}

// ConsumerSubject returns the subject to authorize when the caller reports that it uses the secret
// in t. The `access` result is true if the caller may inject the secret, or may connect to an
// upstream that uses the secret. If `access` is false, the returned subject is one that the
// policies deny.
//
// Call Attempt.CallerRun first.
func ConsumerSubject(a *gate.Attempt, t gate.Subject) (_ gate.Subject, access bool, err error) {
	a.MarkGranted(&t)
	inject := t
	inject.Action, inject.Fallback = policy.Inject, ""
	if allowed, err := a.Allows(inject); allowed || err != nil {
		return t, allowed, err
	}
	of, err := name.ParseResource(t.Name)
	if err != nil {
		return t, false, err
	}
	for _, u := range UpstreamsWith(a.Store, of, "") {
		connect := gate.Subject{Action: policy.Connect, Resource: UpstreamResource(u), Name: u.Vault + "/" + u.Name}
		// ignore the error: package gate reports it when it authorizes the call
		if allowed, _ := a.Allows(connect); !allowed {
			continue
		}
		if u, _, err = FindUpstream(a, name.Upstream{Vault: u.Vault, Name: u.Name}); err != nil || u.Secret == of.Path {
			t.Granted, t.Shared = true, true
			return t, err == nil, err
		}
	}
	if allowed, err := a.Allows(t); !allowed {
		return t, false, err
	}
	return inject, false, nil
}

// UpstreamsWith returns the upstreams that take their credential from the given secret. If a field
// is given, it returns only the upstreams that use that field.
func UpstreamsWith(store *fsm.Store, of name.Resource, field string) (list []fsm.Upstream) {
	for _, u := range store.UpstreamsAfter(of.Vault, "") {
		if u.Secret == of.Path && (field == "" || slices.Contains(UsedFields(u), field)) {
			list = append(list, u)
		}
	}
	return list
}
