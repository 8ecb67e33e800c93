package grant

import (
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

var shareSchemes = map[string]string{
	fsm.ShareVault: name.Scheme, fsm.ShareSecret: name.Scheme,
	fsm.ShareLeaseRole: name.LeaseScheme, fsm.ShareUpstream: name.ConnectScheme,
}

// SharedResource returns the name of the resource that share n gives access to, in the form that
// ParseShare accepts.
func SharedResource(n fsm.ShareName) string {
	return shareSchemes[n.Kind] + strings.TrimSuffix(n.Vault+"/"+n.Name, "/")
}

// ParseShare parses a request to share `resource` with the vault named `with`. The resource is
// hizo://VAULT, hizo://VAULT/PATH, hizo-lease://VAULT/ROLE or hizo-connect://VAULT/NAME. The prefix
// hizo:// is optional.
func ParseShare(resource, with string) (n fsm.ShareName, err error) {
	if strings.Contains(resource, "#") {
		return n, apierror.Invalid("resource", "a share covers all fields: leave out the part that begins with #")
	}
	n.With, n.Kind = with, fsm.ShareSecret
	rest := strings.TrimPrefix(resource, name.Scheme)
	switch {
	case name.IsLeaseReference(resource):
		n.Kind, rest = fsm.ShareLeaseRole, resource[len(name.LeaseScheme):]
		_, err = name.ParseLeaseRole(rest)
	case name.IsConnectReference(resource):
		n.Kind, rest = fsm.ShareUpstream, resource[len(name.ConnectScheme):]
		_, err = name.ParseUpstream(rest)
	case strings.Contains(rest, "/"):
		_, err = name.ParseResource(rest)
	default:
		n.Kind = fsm.ShareVault
		_, err = name.Vault(rest)
	}
	if n.Vault, n.Name, _ = strings.Cut(rest, "/"); err == nil {
		_, err = name.Vault(with)
	}
	if err == nil && n.Vault == with {
		err = apierror.Invalid("with", "a vault needs no share with itself: name the vault that receives access")
	}
	return n, err
}

// ResourceOf returns the secret, lease role or upstream that a valid reference names.
func ResourceOf(reference string) policy.Resource {
	where, _, _ := strings.Cut(reference, "#")
	_, where, _ = strings.Cut(where, "://")
	vault, rest, _ := strings.Cut(where, "/")
	switch {
	case name.IsLeaseReference(reference):
		return policy.LeaseRole(vault, rest)
	case name.IsConnectReference(reference):
		return policy.Upstream(vault, rest)
	}
	return policy.Secret(vault, rest)
}

// CheckShared checks that the target of a reference is in the vault `with`, or is shared with that
// vault. Otherwise it returns a denial. The reference must be valid. The result does not depend on
// whether the target exists.
func CheckShared(a *gate.Attempt, reference, with string) error {
	r := ResourceOf(reference)
	if shared, err := a.IsShared(r, with); shared || err != nil {
		return err
	}
	where, _, _ := strings.Cut(reference, "#")
	return gate.Deny("%s is in another vault: ask a SecurityEngineer of %s for `hizo vault share add %[1]s --with %[3]s`",
		where, r.Vault(), with)
}
