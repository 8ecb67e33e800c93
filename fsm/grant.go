package fsm

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"strings"
)

// A grant is a stored object that grants access or sends data out of the cluster, and that keeps
// working when its author is disabled. The `stored` table classifies every type of object, and
// Store.GrantsBy follows that table.

// grantClass says whether a type of object is a grant, and who counts as its author. The zero value
// is invalid, so that each new type has to be classified.
type grantClass uint8

const (
	// noGrant objects grant nothing, such as indexes and secret values. The class includes tokens,
	// leases and one-time links, which are revoked when their creator is disabled, and enrollments,
	// which only key holders create.
	noGrant grantClass = iota + 1
	// grantOfCreator objects name their creators, in their own fields (see authored) or in an
	// Origin. Whoever replaces such an object becomes its only author.
	grantOfCreator
	// grantOfEditors objects can be changed in part, so a change may leave a backdoor of an earlier
	// author in place. Apply records every user or workload that changes a field which the MAC
	// covers. The type must implement MACed.
	grantOfEditors
)

// authored is implemented by the grantOfCreator objects that have no Origin.
type authored interface{ authoredBy(principal string) bool }

func (o *Policy) authoredBy(p string) bool       { return o.By == p }
func (o *Issuer) authoredBy(p string) bool       { return o.By == p }
func (o *ClaimBinding) authoredBy(p string) bool { return o.By == p }
func (o *Share) authoredBy(p string) bool        { return o.By == p }
func (o *SSOAccount) authoredBy(p string) bool   { return o.By == p }
func (o *SinkChange) authoredBy(p string) bool   { return o.By == p || o.Confirmation.By == p }

func (o *Passkeys) authoredBy(p string) bool {
	return slices.ContainsFunc(o.Keys, func(k Passkey) bool { return k.LinkBy == p })
}

func (o *roleSet) authoredBy(p string) bool {
	return slices.ContainsFunc(o.Bindings, func(b RoleBinding) bool { return b.By == p })
}

// authorList holds the users and workloads that have changed a grantOfEditors object.
type authorList struct{ Principals []string }

const prefixAuthors = "authors/"

// Grant is a stored object that grants access or sends data out of the cluster.
type Grant struct {
	Kind   string // one of GrantKinds
	Name   string // the rest of the database key, after "KIND/"; empty if there is only one such object
	Object any    // pointer to the stored object, which must not be modified
}

// GrantKinds returns the sorted database key prefixes of all types of grants, such as "upstream".
func GrantKinds() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(stored)), func(kind string) bool {
		return stored[kind].grant == noGrant
	})
}

// GrantsBy yields the grants that a principal has created or changed, sorted by kind and name. It
// omits revoked credentials, but not expired ones. It scans all grants in the cluster.
func (s *Store) GrantsBy(principal string) iter.Seq[Grant] {
	return func(yield func(Grant) bool) {
		for _, kind := range GrantKinds() {
			// The keys KIND and KIND/NAME sort before those of kinds whose names begin with KIND.
			for key, o := range s.scan(kind, "") {
				k, name, _ := strings.Cut(key, "/")
				if k != kind {
					break
				}
				if s.isAuthor(principal, key, o) && !yield(Grant{Kind: kind, Name: name, Object: o}) {
					return
				}
			}
		}
	}
}

func (s *Store) isAuthor(principal, name string, o object) bool {
	if a, ok := o.(authored); ok {
		return a.authoredBy(principal)
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return alive(s, o) && (originOf(s, name).By == principal || slices.Contains(authorsOf(s, name), principal))
}

func authorsOf(f finder, name string) []string {
	if l := find[authorList](f, prefixAuthors+name); l != nil {
		return l.Principals
	}
	return nil
}

// recordAuthors adds the command's principal to the authors of the grantOfEditors objects that the
// command has changed, and deletes the authors of those that it has deleted.
func (t *tx) recordAuthors() {
	for _, w := range t.staged {
		if kindOf(w.name).grant != grantOfEditors {
			continue
		}
		if w.object == nil {
			t.del(prefixAuthors + w.name)
			continue
		}
		before := t.accepted(w.name)
		if before == nil || !bytes.Equal(before.(MACed).MACBody(), w.object.(MACed).MACBody()) {
			t.addAuthors(w.name, t.cmd.Principal)
		}
	}
}

// addAuthors records principals as authors of a grantOfEditors object. It skips nodes.
func (t *tx) addAuthors(name string, principals ...string) {
	for _, p := range principals {
		if have := authorsOf(t, name); isIdentity(p) && !slices.Contains(have, p) {
			t.put(prefixAuthors+name, &authorList{append(slices.Clone(have), strings.Clone(p))})
		}
	}
}

// checkAuthors checks that each list of authors belongs to an existing object.
func (v *verifier) checkAuthors() {
	for name := range v.objects {
		if grant, ok := strings.CutPrefix(name, prefixAuthors); ok && v.objects[grant] == nil {
			v.reportf("%q is about nothing", name)
		}
	}
}
