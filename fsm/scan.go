package fsm

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
)

// Objects are listed by key prefix, in key order.

// keys yields the committed keys with the given prefix and their values, beginning at the given
// start key. Both slices are valid only until the next iteration. A closed store yields nothing.
func (s *Store) keys(prefix, from string) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		if from > prefix && !strings.HasPrefix(from, prefix) {
			return // the start key sorts after all keys with the prefix
		}
		d := s.acquire()
		if d == nil {
			return
		}
		defer d.Release()
		it, err := db.Pebble(d).NewIter(&pebble.IterOptions{
			LowerBound: []byte(max(from, prefix)), UpperBound: prefixEnd(prefix),
		})
		if err != nil {
			s.fatal(err)
		}
		defer it.Close()
		for ok := it.First(); ok; ok = it.Next() {
			if !yield(it.Key(), it.Value()) {
				return
			}
		}
		if err := it.Error(); err != nil {
			s.fatal(err)
		}
	}
}

// first returns the first committed key with the given prefix, at or after the given start key.
func (s *Store) first(prefix, from string) (key string, ok bool) {
	for key := range s.keys(prefix, from) {
		return string(key), true
	}
	return "", false
}

// count returns how many committed keys begin with prefix.
func (s *Store) count(prefix string) (n int) {
	for range s.keys(prefix, "") {
		n++
	}
	return n
}

// suffixes returns the committed keys that begin with prefix, without that prefix.
func (s *Store) suffixes(prefix string) (list []string) {
	for key := range s.keys(prefix, "") {
		list = append(list, string(key[len(prefix):]))
	}
	return list
}

// prefixEnd returns the smallest key that is greater than all keys with the prefix, or nil if there
// is none.
func prefixEnd(prefix string) []byte {
	end := []byte(prefix)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

// scan yields the committed objects whose keys have the given prefix, beginning at the given start
// key.
func (s *Store) scan(prefix, from string) iter.Seq2[string, object] {
	return func(yield func(string, object) bool) {
		for key, value := range s.keys(prefix, from) {
			name := string(key)
			o, err := decodeObject(name, value)
			if err != nil {
				s.fatal(err)
			}
			if !yield(name, o) {
				return
			}
		}
	}
}

// list returns the committed objects whose names begin with prefix.
func list[T any](s *Store, prefix string) []T {
	var out []T
	for _, o := range s.scan(prefix, "") {
		out = append(out, *o.(*T))
	}
	return out
}

// scan yields the objects with a key prefix, including changes made by the current Raft entry. It
// loads all the objects into memory first, so it is suitable only for infrequent commands.
func (t *tx) scan(prefix string) iter.Seq2[string, object] {
	found := maps.Collect(t.s.scan(prefix, ""))
	change := func(name string, o object) {
		switch {
		case !strings.HasPrefix(name, prefix):
		case o == nil:
			delete(found, name)
		default:
			found[name] = o
		}
	}
	for _, name := range t.order {
		change(name, t.overlay[name])
	}
	for _, w := range t.staged {
		change(w.name, w.object)
	}
	return func(yield func(string, object) bool) {
		for _, name := range slices.Sorted(maps.Keys(found)) {
			if !yield(name, found[name]) {
				return
			}
		}
	}
}

// all collects the objects that t.scan yields, as type T.
func all[T any](t *tx, prefix string) []*T {
	var out []*T
	for _, o := range t.scan(prefix) {
		out = append(out, o.(*T))
	}
	return out
}

// names yields the database keys with the given prefix, starting at the key `from`. It reflects the
// changes of earlier commands in the current Raft entry. Unlike t.scan, it reads lazily and decodes
// no values, so it is suitable for large indexes.
func (t *tx) names(prefix, from string) iter.Seq[string] {
	return func(yield func(string) bool) {
		from := max(from, prefix)
		var added []string
		for _, name := range t.order {
			if strings.HasPrefix(name, prefix) && name >= from && t.overlay[name] != nil {
				added = append(added, name)
			}
		}
		slices.Sort(added)
		if from < string(prefixEnd(prefix)) {
			for key := range t.s.keys(prefix, from) {
				if _, touched := t.overlay[string(key)]; touched {
					continue
				}
				name := string(key)
				for len(added) > 0 && added[0] < name {
					if !yield(added[0]) {
						return
					}
					added = added[1:]
				}
				if !yield(name) {
					return
				}
			}
		}
		for _, name := range added {
			if !yield(name) {
				return
			}
		}
	}
}

// count returns the number of keys with the given prefix, ignoring changes made by the current
// command.
func (t *tx) count(prefix string) (n int) {
	for range t.names(prefix, "") {
		n++
	}
	return n
}

// The methods below iterate over lists of any length. They read in small batches, so a caller that
// stops early does not pay for the rest of the list.

// UsersAfter yields the users whose names sort after `after`, in order of name. If `after` is "",
// it yields all users.
func (s *Store) UsersAfter(after string) iter.Seq2[string, User] {
	return listAfter[User](s, ObjUser(""), after)
}

// WorkloadsAfter yields the workloads of a vault, or of all vaults if vault is "". The workloads
// are sorted by their full name, VAULT/NAME. The sequence starts with the first name that sorts
// after `after`.
func (s *Store) WorkloadsAfter(vault, after string) iter.Seq2[string, Workload] {
	return listInVault[Workload](s, "workload/", vault, after)
}

// PipelinesAfter is like WorkloadsAfter, for pipelines.
func (s *Store) PipelinesAfter(vault, after string) iter.Seq2[string, Pipeline] {
	return listInVault[Pipeline](s, "pipeline/", vault, after)
}

// VaultsAfter is like UsersAfter, for vaults.
func (s *Store) VaultsAfter(after string) iter.Seq2[string, Vault] {
	return listAfter[Vault](s, ObjVault(""), after)
}

// PoliciesAfter is like UsersAfter, for policies.
func (s *Store) PoliciesAfter(after string) iter.Seq2[string, Policy] {
	return listAfter[Policy](s, ObjPolicy(""), after)
}

// IssuersAfter is like UsersAfter, for issuers.
func (s *Store) IssuersAfter(after string) iter.Seq2[string, Issuer] {
	return listAfter[Issuer](s, ObjIssuer(""), after)
}

// ClaimBindingsAfter is like WorkloadsAfter, for claim bindings.
func (s *Store) ClaimBindingsAfter(vault, after string) iter.Seq2[string, ClaimBinding] {
	return listInVault[ClaimBinding](s, "claimbinding/", vault, after)
}

// LeaseRolesAfter is like RotationsAfter, for lease roles.
func (s *Store) LeaseRolesAfter(vault, after string) iter.Seq2[string, LeaseRole] {
	return listInVault[LeaseRole](s, "leaserole/", vault, after)
}

// RotationsAfter is like WorkloadsAfter, for rotations.
func (s *Store) RotationsAfter(vault, after string) iter.Seq2[string, Rotation] {
	return listInVault[Rotation](s, "rotation/", vault, after)
}

// listAfter yields the objects whose keys have the given prefix and sort after prefix+after. It
// yields each object together with its key, without the prefix. No database iterator is open during
// a yield, so the caller may read other objects.
func listAfter[T any](s *Store, prefix, after string) iter.Seq2[string, T] {
	return listInVault[T](s, prefix, "", after)
}

// listInVault is like listAfter, but yields only the keys in which the prefix is followed by the
// given vault's name. If vault is "", it yields the keys of all vaults.
func listInVault[T any](s *Store, prefix, vault, after string) iter.Seq2[string, T] {
	const batch = 32
	within := prefix
	if vault != "" {
		within += vault + "/"
	}
	return func(yield func(string, T) bool) {
		for last := prefix + after; ; {
			var names []string
			var objects []*T
			for name, o := range s.scan(within, last+"\x00") {
				names, objects = append(names, name), append(objects, o.(*T))
				if len(names) == batch {
					break
				}
			}
			for i, name := range names {
				if !yield(name[len(prefix):], *objects[i]) {
					return
				}
			}
			if len(names) < batch {
				return
			}
			last = names[batch-1]
		}
	}
}
