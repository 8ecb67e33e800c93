package policy

import (
	"net/netip"
	"strings"
	"time"

	"github.com/cedar-policy/cedar-go/types"

	"github.com/hizo/hizo/api/name"
)

// Entity types of the schema.
const (
	typeUser     types.EntityType = "Hizo::User"
	typeWorkload types.EntityType = "Hizo::Workload"
	typeNode     types.EntityType = "Hizo::Node"
	typeRole     types.EntityType = "Hizo::Role"
	typeVault    types.EntityType = "Hizo::Vault"
	typeSecret   types.EntityType = "Hizo::Secret"
	typeSystem   types.EntityType = "Hizo::System"
	typePipeline types.EntityType = "Hizo::Pipeline"
	typeLease    types.EntityType = "Hizo::LeaseRole"
	typeClaims   types.EntityType = "Hizo::Claims"
	typeAction   types.EntityType = "Hizo::Action"
)

// Resource is the object of an action. Create one with the functions below, from names that package
// name has validated.
type Resource struct {
	uid   types.EntityUID
	vault string // the vault that is the resource's Cedar parent, if any
	path  string // path of a secret, or name of a pipeline or a lease role

	// secret and leaseRole are set only for an upstream. They name the secret and the lease role
	// that supply the upstream's credential. See Releasing.
	secret, leaseRole string
	anyVault          bool // see AnyVault
}

// System returns the resource for the cluster as a whole.
func System() Resource { return Resource{uid: types.NewEntityUID(typeSystem, "hizo")} }

// AnyVault returns the resource for a list request that does not specify a vault. Policies see this
// resource as the System, but a role in any vault is enough to authorize the request. The handler
// must therefore limit the response to the caller's vaults, except for data that all teams may see.
func AnyVault() Resource {
	r := System()
	r.anyVault = true
	return r
}

// Vault returns the resource for a vault, which need not exist yet.
func Vault(vault string) Resource {
	return Resource{uid: types.NewEntityUID(typeVault, types.String(vault))}
}

// Folder returns the resource for all secrets in a vault whose paths have the given prefix. Cedar
// policies see this resource as the Vault. The prefix is used only to check roles that are
// restricted to a path.
func Folder(vault, prefix string) Resource {
	r := Vault(vault)
	r.path = prefix
	return r
}

// Secret returns the resource for a secret. Its Cedar parent is the vault.
func Secret(vault, path string) Resource {
	return Resource{uid: types.NewEntityUID(typeSecret, types.String(vault+"/"+path)), vault: vault, path: path}
}

// Pipeline returns the resource for a pipeline, which need not exist yet. Its Cedar parent is the
// vault.
func Pipeline(vault, pipeline string) Resource {
	return Resource{
		uid: types.NewEntityUID(typePipeline, types.String(vault+"/"+pipeline)), vault: vault, path: pipeline,
	}
}

// LeaseRole returns the resource for a lease role. Its Cedar parent is the vault.
func LeaseRole(vault, role string) Resource {
	return Resource{uid: types.NewEntityUID(typeLease, types.String(vault+"/"+role)), vault: vault, path: role}
}

// Role returns the resource for granting or revoking a role in a vault. If vault is "", the role is
// cluster-wide.
func Role(role, vault string) Resource {
	return Resource{uid: types.NewEntityUID(typeRole, types.String(role)), vault: vault}
}

// Identity returns the resource for a user, a workload or a node that is the object of an action. A
// workload's Cedar parent is its vault.
func Identity(p name.Principal) Resource { return Resource{uid: principalUID(p), vault: p.Vault()} }

// Vault returns the vault that r is or belongs to, or "" if there is none.
func (r Resource) Vault() string {
	if r.uid.Type == typeVault {
		return string(r.uid.ID)
	}
	return r.vault
}

// Name returns the path of a secret, or the name of a pipeline, lease role or upstream in its vault.
func (r Resource) Name() string { return r.path }

// IsAnyVault reports whether r is AnyVault.
func (r Resource) IsAnyVault() bool { return r.anyVault }

// IsUnder reports whether r is the secret with the given path, or a secret or Folder below it. Only
// whole segments match: "keys" covers "keys/a", but not "keys2".
func (r Resource) IsUnder(path string) bool {
	below := strings.HasPrefix(r.path, path+"/")
	return r.uid.Type == typeSecret && (below || r.path == path) || r.uid.Type == typeVault && below
}

// Kind returns "vault", "secret", "pipeline", "lease role" or "upstream", for use in messages. It
// returns "" for the system, identities and roles.
func (r Resource) Kind() string {
	return map[types.EntityType]string{
		typeVault: "vault", typeSecret: "secret", typePipeline: "pipeline", typeLease: "lease role",
		typeUpstream: "upstream",
	}[r.uid.Type]
}

// String returns the resource as in Cedar: Hizo::Secret::"ml/db".
func (r Resource) String() string { return r.uid.String() }

// Request is an authorization request. Its names must be canonical (see package name).
type Request struct {
	Principal name.Principal
	Roles     []string // the roles that count for this action on this resource
	Action    Action
	Resource  Resource

	// Policies read the following fields as the Cedar context.
	Time   time.Time // cluster time
	Addr   netip.Addr
	Method string // login method: "password", "secret-id", "certificate", …
	Claims map[string]string

	// Granted is true if the principal has access through a pipeline: it runs a pipeline whose
	// definition allows this action.
	Granted bool
	// Foreign is true if a workload or a pipeline run requests a resource in another vault, and
	// that vault has not shared the resource. No policy can allow a foreign request.
	Foreign bool
	// Confirmed is true if the request will be carried out only after the user has confirmed it
	// with a passkey.
	Confirmed bool
}

// Decision is the result of evaluating a Request.
type Decision struct {
	Allowed bool
	// Policies are the IDs of the policies that determined the decision, in a fixed order. If any
	// forbid policies match, only those are listed. If no policy matches, the list is empty and the
	// request is denied.
	Policies []string
	// Errors are the evaluation errors of policies. A failed forbid denies the request. A failed
	// permit does not match.
	Errors []string
	// Cacheable is true if the decision depends only on the principal, roles, action, resource,
	// Request.Granted, Request.Foreign and the policies. That is the case if no policy has read the
	// time, address, login method, claims or Request.Confirmed.
	Cacheable bool
	// ReadsTime is true if the decision may depend on the current time.
	ReadsTime bool
}

func principalUID(p name.Principal) types.EntityUID {
	switch p.Kind {
	case name.KindUser:
		return types.NewEntityUID(typeUser, types.String(p.Name))
	case name.KindWorkload:
		return types.NewEntityUID(typeWorkload, types.String(p.Name))
	case name.KindNode:
		return types.NewEntityUID(typeNode, types.String(p.Name))
	}
	return types.EntityUID{} // the zero UID matches no policy
}
