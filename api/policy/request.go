package policy

import (
	"net/netip"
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

// Resource is what an action is about. Make one by the functions below, from names that package
// name has accepted.
type Resource struct {
	uid   types.EntityUID
	vault string // of a secret, a pipeline or a lease role
	path  string // of a secret; the name of a pipeline or a lease role

	secret, leaseRole string // of an upstream; see Releasing
}

// System is the cluster as a whole.
func System() Resource { return Resource{uid: types.NewEntityUID(typeSystem, "hizo")} }

// Vault is a vault. It need not exist yet.
func Vault(vault string) Resource {
	return Resource{uid: types.NewEntityUID(typeVault, types.String(vault))}
}

// Secret is a secret. Its parent is its vault.
func Secret(vault, path string) Resource {
	return Resource{uid: types.NewEntityUID(typeSecret, types.String(vault+"/"+path)), vault: vault, path: path}
}

// Pipeline is a pipeline. Its parent is its vault. It need not exist yet.
func Pipeline(vault, pipeline string) Resource {
	return Resource{
		uid: types.NewEntityUID(typePipeline, types.String(vault+"/"+pipeline)), vault: vault, path: pipeline,
	}
}

// LeaseRole is a lease role. Its parent is its vault.
func LeaseRole(vault, role string) Resource {
	return Resource{uid: types.NewEntityUID(typeLease, types.String(vault+"/"+role)), vault: vault, path: role}
}

// Role is a role that is granted or revoked.
func Role(role string) Resource {
	return Resource{uid: types.NewEntityUID(typeRole, types.String(role))}
}

// Identity is a user, a workload or a node that an action is about.
func Identity(p name.Principal) Resource { return Resource{uid: principalUID(p)} }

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

// Request is what is to be decided. Its names are canonical (package name).
type Request struct {
	Principal name.Principal
	Roles     []string // held by the principal; ignored unless CanHold
	Action    Action
	Resource  Resource

	// Policies read the following as context.
	Time   time.Time // cluster time
	Addr   netip.Addr
	Method string // "password", "secret-id", "certificate", …
	Claims map[string]string

	// Granted is true if the principal runs a pipeline that grants the action.
	Granted bool
	// Confirmed is true if the request is carried out only with the signature of a passkey.
	Confirmed bool
}

// Decision is the result of evaluating a Request.
type Decision struct {
	Allowed bool
	// Policies are the ids of the policies that have decided, in a fixed order: those that forbid,
	// if there are any, or else those that permit. It is empty if no policy matches, and then the
	// request is denied.
	Policies []string
	// Errors of policies that failed. A forbid that fails denies the request. A permit that fails
	// does not match.
	Errors []string
	// Cacheable is true if the decision depends only on principal, roles, action, resource, Granted
	// and the policies. Then no policy has read the time, the address, the method of login, the
	// claims or Confirmed.
	Cacheable bool
	// ReadsTime is true if the same request may get another decision at another time.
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
	return types.EntityUID{} // no policy matches an unknown type
}
