package name

import (
	"strconv"
	"strings"
)

// Scheme is the prefix of every reference to a secret.
const Scheme = "hizo://"

// MaxReference limits the length of a reference, in bytes.
const MaxReference = len(Scheme) + MaxVault + 1 + MaxPath + 1 + MaxField + 1 + 20

// Resource names a secret: VAULT/PATH.
type Resource struct {
	Vault string
	Path  string
}

func (r Resource) String() string { return r.Vault + "/" + r.Path }

// ParseResource parses "VAULT/PATH".
func ParseResource(s string) (Resource, error) {
	if len(s) > MaxReference {
		return Resource{}, &Error{What: "secret", Input: s, Reason: "is too long"}
	}
	vault, path, ok := strings.Cut(s, "/")
	if !ok {
		return Resource{}, &Error{What: "secret", Input: s, Reason: "must be VAULT/PATH"}
	}
	if _, err := Vault(vault); err != nil {
		return Resource{}, err
	}
	if _, err := Path(path); err != nil {
		return Resource{}, err
	}
	return Resource{Vault: vault, Path: path}, nil
}

// Reference names one field of a secret: hizo://VAULT/PATH#FIELD. An optional @VERSION suffix
// selects a specific version.
type Reference struct {
	Resource
	Field   string
	Version uint64 // 0 means the current version
}

func (r Reference) String() string {
	s := Scheme + r.Resource.String() + "#" + r.Field
	if r.Version != 0 {
		s += "@" + strconv.FormatUint(r.Version, 10)
	}
	return s
}

// IsReference reports whether a text starts with Scheme. It distinguishes references from plain
// values, for example in an environment file. The reference may still be invalid.
func IsReference(s string) bool { return strings.HasPrefix(s, Scheme) }

// ParseReference parses hizo://VAULT/PATH#FIELD[@VERSION].
func ParseReference(s string) (Reference, error) {
	ref, err := ParseGrant(s)
	if ref.Field == AllFields {
		return Reference{}, &Error{
			What: "reference", Input: s,
			Reason: "stands for many variables, so only a pipeline takes it, without a name: `hizo pipeline env set VAULT/NAME 'hizo://VAULT/PATH#*'`",
		}
	}
	return ref, err
}

// AllFields is the wildcard field. A reference with this field yields all fields of a secret, each
// under its own name.
const AllFields = "*"

// IsAllFields reports whether a text is a valid hizo://VAULT/PATH#*[@VERSION].
func IsAllFields(s string) bool {
	ref, _ := ParseGrant(s)
	return ref.Field == AllFields
}

// ParseGrant parses a secret reference in a pipeline's definition, which grants the pipeline access
// to the secret. Unlike ParseReference, it accepts the wildcard field "*".
func ParseGrant(s string) (Reference, error) {
	reject := func(reason string) (Reference, error) {
		return Reference{}, &Error{What: "reference", Input: s, Reason: reason}
	}
	rest, ok := strings.CutPrefix(s, Scheme)
	switch {
	case len(s) > MaxReference:
		return reject("is too long")
	case !ok:
		return reject("must be hizo://VAULT/PATH#FIELD")
	}
	where, field, ok := strings.Cut(rest, "#")
	if !ok {
		return reject("names no field: write hizo://VAULT/PATH#FIELD")
	}
	resource, err := ParseResource(where)
	if err != nil {
		return Reference{}, err
	}
	field, version, pinned := strings.Cut(field, "@")
	if _, err := Field(field); err != nil && field != AllFields {
		return Reference{}, err
	}
	ref := Reference{Resource: resource, Field: field}
	if pinned {
		ref.Version, err = strconv.ParseUint(version, 10, 64)
		// Accept only the canonical form, without a sign or leading zero. 0 is reserved for "no
		// version".
		if err != nil || ref.Version == 0 || strconv.FormatUint(ref.Version, 10) != version {
			return reject("has a version that is not a plain number from 1")
		}
	}
	return ref, nil
}

// LeaseScheme is the prefix of every reference to a lease.
const LeaseScheme = "hizo-lease://"

// LeaseRole names a lease role: VAULT/ROLE.
type LeaseRole struct {
	Vault string
	Role  string
}

func (r LeaseRole) String() string { return r.Vault + "/" + r.Role }

// ParseLeaseRole parses "VAULT/ROLE".
func ParseLeaseRole(s string) (LeaseRole, error) {
	vault, role, ok := strings.Cut(s, "/")
	if !ok {
		return LeaseRole{}, &Error{What: "lease role", Input: s, Reason: "must be VAULT/ROLE"}
	}
	if _, err := Vault(vault); err != nil {
		return LeaseRole{}, err
	}
	if _, err := Lease(role); err != nil {
		return LeaseRole{}, err
	}
	return LeaseRole{Vault: vault, Role: role}, nil
}

// LeaseReference names the user name or the password of a lease: hizo-lease://VAULT/ROLE#username
// or #password. Within one run of a job, all references to the same role share one lease.
type LeaseReference struct {
	LeaseRole
	Field string
}

// The fields of a lease.
const (
	LeaseUsername = "username"
	LeasePassword = "password"
)

func (r LeaseReference) String() string { return LeaseScheme + r.LeaseRole.String() + "#" + r.Field }

// IsLeaseReference reports whether s starts with LeaseScheme. It does not validate the rest of s.
func IsLeaseReference(s string) bool { return strings.HasPrefix(s, LeaseScheme) }

// ParseLeaseReference parses hizo-lease://VAULT/ROLE#username or #password.
func ParseLeaseReference(s string) (LeaseReference, error) {
	const form = "hizo-lease://VAULT/ROLE#username or #password"
	rest, ok := strings.CutPrefix(s, LeaseScheme)
	if !ok {
		return LeaseReference{}, &Error{What: "lease reference", Input: s, Reason: "must be " + form}
	}
	where, field, ok := strings.Cut(rest, "#")
	if !ok || field != LeaseUsername && field != LeasePassword {
		return LeaseReference{}, &Error{What: "lease reference", Input: s, Reason: "names no field: write " + form}
	}
	role, err := ParseLeaseRole(where)
	if err != nil {
		return LeaseReference{}, err
	}
	return LeaseReference{LeaseRole: role, Field: field}, nil
}
