package fsm

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"strings"
)

// A grant is a stored object that gives access or sends data out of the cluster. A grant keeps
// working even after the principal that wrote it is disabled. The `stored` table says which types
// of objects are grants, and Store.GrantsBy uses that table.

// grantClass says whether a type of object is a grant (see Grant), and how its authors are
// determined. The zero value is invalid, so that each new type has to be classified explicitly.
type grantClass uint8

const (
	// noGrant is the class of objects that are not grants, such as indexes and secret values.
	// Tokens, leases and one-time links are in this class because they are revoked when their
	// creator is disabled. Enrollments are in this class because only key holders create them.
	noGrant grantClass = iota + 1
	// grantOfCreator is the class of grants whose author is their creator. The creator is recorded
	// in the object's own fields (see authored) or in an Origin. A principal that replaces the
	// object becomes its only author.
	grantOfCreator
	// grantOfEditors is the class of grants that have every editor as an author. These objects can
	// be partially updated, so a backdoor added by an earlier editor can survive a later change.
	// Apply records every user or workload that changes a field covered by the MAC. The type must
	// implement MACed.
	grantOfEditors
)

// authored is implemented by grants that record their creator in their own fields instead of in an
// Origin object. See grantOfCreator.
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

// authorList holds the users and workloads that have edited one object of the class grantOfEditors.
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
// includes expired credentials, and omits revoked credentials. It scans all grants in the cluster.
func (s *Store) GrantsBy(principal string) iter.Seq[Grant] {
	return func(yield func(Grant) bool) {
		for _, kind := range GrantKinds() {
			// The prefix scan also finds other kinds whose names start with this kind's name. Their
			// keys sort after KIND and KIND/NAME, so stop at the first such key.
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
	return valueOf[authorList](f, prefixAuthors+name).Principals
}

// recordAuthors updates the author lists of the grantOfEditors objects that the current command has
// written. For a changed object, it adds the command's principal to the list. For a deleted object,
// it deletes the list.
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

// addAuthors adds principals to the author list of the named grantOfEditors object. It adds only
// users and workloads, and ignores other principals such as nodes.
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
