package fsm

import (
	"iter"
	"slices"
	"strings"
)

// Limits of upstreams. Like those in limits.go, they must be the same on all nodes.
const (
	MaxUpstreams       = 256 // maximum per vault
	MaxUpstreamOptions = 64
)

// Upstream defines an external server to which Hizo's credential broker (a proxy) is allowed to
// send a credential. When applied as a command, it creates or replaces the upstream.
type Upstream struct {
	Vault, Name string
	Kind        string // protocol of the upstream server
	Options     TargetOptions
	Secret      string // path of the secret that holds the credential, in the same vault; may be empty
	LeaseRole   string // lease role that issues the credential, in the same vault; may be empty
	RecordEach  bool   // write an audit record for every connection
	By          string
	MAC         []byte
	Changed     uint64 // set by Apply
}

// UpstreamDelete removes an upstream.
type UpstreamDelete struct{ Vault, Name string }

// ObjUpstream returns the database key of an upstream, "upstream/VAULT/NAME".
func ObjUpstream(vault, name string) string { return "upstream/" + vault + "/" + name }

func (u *Upstream) changed() uint64 { return u.Changed }

// MACDomain implements MACed.
func (Upstream) MACDomain() string { return "hizo/mac/upstream/1" }

// MACBody implements MACed. It covers everything that Apply does not set.
func (u Upstream) MACBody() []byte {
	return tuple(nil).text(u.Vault).text(u.Name).text(u.Kind).options(u.Options).text(u.Secret).text(u.LeaseRole).flag(u.RecordEach).text(u.By)
}

// Upstream returns the named upstream, and whether it exists.
func (s *Store) Upstream(vault, name string) (Upstream, bool) {
	return read[Upstream](s, ObjUpstream(vault, name))
}

// UpstreamsAfter is like UsersAfter, for the upstreams of one vault.
func (s *Store) UpstreamsAfter(vault, after string) iter.Seq2[string, Upstream] {
	return listAfter[Upstream](s, ObjUpstream(vault, ""), after)
}

// UpstreamVersion returns the current version of an upstream's secret, or 0 if the upstream uses no
// secret. It returns false if that version cannot be read, or if the upstream's lease role was
// deleted.
func (s *Store) UpstreamVersion(u Upstream) (uint32, bool) {
	if u.LeaseRole != "" && s.Index(ObjLeaseRole(u.Vault, u.LeaseRole)) == 0 {
		return 0, false
	}
	if u.Secret == "" {
		return 0, true
	}
	head, _ := s.Secret(u.Vault, u.Secret)
	v, ok := read[storedVersion](s, objVersion(u.Vault, u.Secret, head.Current))
	return head.Current, ok && !v.Destroyed && v.Deleted == 0
}

func (u *Upstream) apply(t *tx) outcome {
	name := ObjUpstream(u.Vault, u.Name)
	switch {
	case !isSegment(u.Vault), !isSegment(u.Name), !isSegment(u.Kind), len(u.Options) > MaxUpstreamOptions,
		u.Secret == "" && u.LeaseRole == "", u.Secret != "" && !isPath(u.Secret), u.LeaseRole != "" &&
			!isSegment(u.LeaseRole),
		!slices.IsSortedFunc(u.Options, func(a, b TargetOption) int { return strings.Compare(a.Name, b.Name) }):
		return reject(CodeInvalid)
	case t.lookup(ObjVault(u.Vault)) == nil:
		return reject(CodeNotFound)
	case t.lookup(name) == nil && t.count(ObjUpstream(u.Vault, "")) >= MaxUpstreams:
		return reject(CodeLimit)
	}
	next := *u
	next.Changed = t.index
	t.put(name, &next)
	return done()
}

func (b *UpstreamDelete) apply(t *tx) outcome {
	name := ObjUpstream(b.Vault, b.Name)
	if t.lookup(name) == nil {
		return reject(CodeNotFound)
	}
	t.del(name)
	return done()
}
