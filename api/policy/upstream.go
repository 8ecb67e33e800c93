package policy

import (
	"github.com/cedar-policy/cedar-go/types"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Actions on upstreams, which are servers that jobs reach through a credential proxy. Their
// resource is the Upstream. Custom policies apply only to Connect.
const (
	// Connect lets a credential proxy get the upstream's address and credential. This permission is
	// independent of the Inject and Lease permissions.
	Connect       Action = "connect"
	UpstreamPut   Action = "upstream.put"
	UpstreamCheck Action = "upstream.check" // like Connect, for a SecurityEngineer who tests the upstream
	// The resource of UpstreamList is the System when listing all upstreams, or an Upstream when
	// showing one.
	UpstreamList   Action = "upstream.list"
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
// that supply the upstream's credential. Both are in the upstream's vault, and either may be empty.
func (r Resource) Releasing(secret, leaseRole string) Resource {
	r.secret, r.leaseRole = secret, leaseRole
	return r
}

// direct returns the Inject and Lease requests that would obtain the same credentials as the
// Connect request r, but without the proxy. For other actions, it returns nil.
//
// Connect is denied if a forbid policy matches any of the returned requests. The returned requests
// do not need a matching permit.
func (r Request) direct() (list []Request) {
	if r.Action != Connect || r.Foreign {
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

// coversConnect reports whether a rule with an unrestricted action scope applies to the Connect
// action. It does if the rule is a forbid, has no conditions, or mentions upstreams.
//
// Other permits do not apply, because their conditions might exclude a secret. Applying them to
// Connect would give access to that secret through an upstream.
func (r *rule) coversConnect() bool {
	return r.forbid || len(r.tree.Conditions) == 0 || upstreamWords().Match(r.policy.MarshalCedar())
}

var upstreamWords = lazyregexp.New(`Hizo::Upstream\b|Hizo::Action::"connect"`)
