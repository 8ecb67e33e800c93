package policy

import (
	"regexp"

	"github.com/cedar-policy/cedar-go/types"
)

// Actions on upstreams (servers that jobs reach through a credential broker). Their resource is the
// Upstream. Custom policies apply only to Connect.
const (
	// Connect lets a broker get the upstream's address and credential. It neither requires nor
	// implies Inject or Lease.
	Connect        Action = "connect"
	UpstreamPut    Action = "upstream.put"
	UpstreamCheck  Action = "upstream.check" // like Connect, for a SecurityEngineer who tests the upstream
	UpstreamList   Action = "upstream.list"  // resource: the System, or the Upstream to show
	UpstreamDelete Action = "upstream.delete"
)

const typeUpstream types.EntityType = "Hizo::Upstream"

// Upstream returns the resource for an upstream, which need not exist yet. Its Cedar parent is the
// vault.
func Upstream(vault, upstream string) Resource {
	return Resource{
		uid: types.NewEntityUID(typeUpstream, types.String(vault+"/"+upstream)), vault: vault, path: upstream,
	}
}

// Releasing returns a copy of the upstream resource r that also names the secret and the lease role
// that supply its credential. Both are in the upstream's vault, and either may be empty.
func (r Resource) Releasing(secret, leaseRole string) Resource {
	r.secret, r.leaseRole = secret, leaseRole
	return r
}

// direct returns the requests that would obtain the same credentials without an upstream.
// Connecting gives access to the credentials, so a policy that forbids one of these requests also
// forbids Connect. The requests themselves need not be permitted.
func (r Request) direct() (list []Request) {
	if r.Action != Connect {
		return nil
	}
	u := r.Resource
	if u.secret != "" {
		r.Action, r.Resource = Inject, Secret(u.vault, u.secret)
		list = append(list, r)
	}
	if u.leaseRole != "" {
		r.Action, r.Resource = Lease, LeaseRole(u.vault, u.leaseRole)
		list = append(list, r)
	}
	return list
}

// coversConnect reports whether a rule for all actions applies to Connect. A permit that excludes a
// secret would still match that secret's upstream, so a permit must mention upstreams explicitly.
func (r *rule) coversConnect() bool {
	return r.forbid || len(r.tree.Conditions) == 0 || upstreamWords.Match(r.policy.MarshalCedar())
}

var upstreamWords = regexp.MustCompile(`Hizo::Upstream\b|Hizo::Action::"connect"`)
