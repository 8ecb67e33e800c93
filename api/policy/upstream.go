package policy

import (
	"regexp"

	"github.com/cedar-policy/cedar-go/types"
)

// Actions on upstreams: on the Upstream. Custom policies decide about the first one too.
const (
	// a broker gets the address and the credential; it neither needs nor implies Inject or Lease
	Connect        Action = "connect"
	UpstreamPut    Action = "upstream.put"
	UpstreamCheck  Action = "upstream.check" // as Connect, for a SecurityEngineer
	UpstreamList   Action = "upstream.list"  // on the System, or on the Upstream that is shown
	UpstreamDelete Action = "upstream.delete"
)

const typeUpstream types.EntityType = "Hizo::Upstream"

// Upstream is an upstream. Its parent is its vault. It need not exist yet.
func Upstream(vault, upstream string) Resource {
	return Resource{
		uid: types.NewEntityUID(typeUpstream, types.String(vault+"/"+upstream)), vault: vault, path: upstream,
	}
}

// Releasing returns the upstream r with its secret and its lease role, which are in the same vault.
// Either may be empty.
func (r Resource) Releasing(secret, leaseRole string) Resource {
	r.secret, r.leaseRole = secret, leaseRole
	return r
}

// direct returns the requests that would obtain the same credentials without an upstream.
// Connecting gives access to the credentials, so a forbid of these requests also applies to
// Connect. They need no permit.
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
