package name

import "strings"

// Kind is the kind of a principal.
type Kind string

// The kinds of principals.
const (
	KindUser     Kind = "user"
	KindWorkload Kind = "workload"
	KindNode     Kind = "node"
	KindGroup    Kind = "group" // can be granted access, but never logs in; see ParseGrantee
)

// Principal is an identity: "user/alice", "workload/ml/train" or "node/n1".
type Principal struct {
	Kind Kind
	Name string
}

func (p Principal) String() string { return string(p.Kind) + "/" + p.Name }

// IsZero reports whether p is empty.
func (p Principal) IsZero() bool { return p == Principal{} }

// Vault returns the vault of a workload, and "" for any other principal.
func (p Principal) Vault() string {
	if p.Kind != KindWorkload {
		return ""
	}
	return VaultOf(p.Name)
}

// ParseGrantee parses the recipient of a role or of a permission to run a pipeline. It accepts
// everything that ParsePrincipal accepts, plus "group/NAME". A bare "NAME" means a user.
func ParseGrantee(s string) (Principal, error) {
	if group, ok := strings.CutPrefix(s, "group/"); ok {
		_, err := Group(group)
		return Principal{Kind: KindGroup, Name: group}, err
	}
	if !strings.Contains(s, "/") {
		s = "user/" + s
	}
	return ParsePrincipal(s)
}

// ParsePrincipal parses the name of a user, workload or node, "KIND/NAME".
func ParsePrincipal(s string) (Principal, error) {
	kind, rest, ok := strings.Cut(s, "/")
	if !ok {
		return Principal{}, &Error{What: "principal", Input: s, Reason: "must be user/NAME, workload/VAULT/NAME or node/NAME"}
	}
	var err error
	switch Kind(kind) {
	case KindUser:
		_, err = User(rest)
	case KindWorkload:
		_, err = Workload(rest)
	case KindNode:
		_, err = Node(rest)
	default:
		err = &Error{What: "principal", Input: s, Reason: "must be user/NAME, workload/VAULT/NAME or node/NAME"}
	}
	if err != nil {
		return Principal{}, err
	}
	return Principal{Kind: Kind(kind), Name: rest}, nil
}
