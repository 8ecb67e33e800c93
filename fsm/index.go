package fsm

import "strings"

// An index entry is an empty object (marker) whose key leads to another object. No command writes
// index entries. They are derived from the objects when a command's changes are accepted, so the
// command itself does not see the entries of what it has staged.

// hasIndexEntries is implemented by objects that can be found through an index.
type hasIndexEntries interface {
	// indexKeys returns the keys of the object's index entries. Those that rarely change come first.
	// No two objects may share an entry.
	indexKeys() []string
}

// expiring is implemented by objects that are deleted automatically.
type expiring interface {
	// deleteAt returns the cluster time at which the object is deleted, or 0 to keep it.
	deleteAt() int64
}

// indexKeysOf returns the keys of all index entries of the named object, which may be nil.
func indexKeysOf(name string, o object) (keys []string) {
	if o, ok := o.(hasIndexEntries); ok {
		keys = o.indexKeys()
	}
	if o, ok := o.(expiring); ok && o.deleteAt() != 0 {
		keys = append(keys, objExpiry(o.deleteAt(), name))
	}
	return keys
}

// updateIndexes replaces the index entries of an object. Call it before accepting the write w.
func (t *tx) updateIndexes(w staged) {
	switch kindOf(w.name).object.(type) {
	case hasIndexEntries, expiring:
	default:
		return
	}
	before, after := indexKeysOf(w.name, t.accepted(w.name)), indexKeysOf(w.name, w.object)
	for len(before) > 0 && len(after) > 0 && before[0] == after[0] {
		before, after = before[1:], after[1:]
	}
	for _, key := range before {
		t.acceptWrite(staged{name: key})
	}
	for _, key := range after {
		t.acceptWrite(staged{key, &marker{}})
	}
}

// checkIndexes checks that the stored index entries are exactly those of the stored objects, and
// that the next sweep will not skip any.
func (v *verifier) checkIndexes() {
	expected := map[string]bool{}
	for name, o := range v.objects {
		for _, key := range indexKeysOf(name, o) {
			if expected[key] = true; v.objects[key] == nil {
				v.reportf("the index entry %q of %q is missing", key, name)
			}
		}
	}
	for name, o := range v.objects {
		if _, ok := o.(*marker); ok && !expected[name] && !strings.HasPrefix(name, objDeletedVault("")) {
			v.reportf("the index entry %q belongs to no object", name)
		}
		lowered := v.s.sweeps
		if lowered.lower(name); lowered != v.s.sweeps {
			v.reportf("%q comes before the key at which sweeps begin", name)
		}
	}
}
