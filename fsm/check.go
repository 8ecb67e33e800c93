package fsm

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/db"
)

// Replicated calls the `visit` function for every replicated key and its value, in key order. Two
// stores at the same Raft index yield identical bytes. Node-local data (the last applied position
// and the Raft configuration) is skipped. The key and value are valid only until `visit` returns.
// Replicated returns the first error from `visit`, or an error if the store is closed or
// unreadable.
func (s *Store) Replicated(visit func(key, value []byte) error) error {
	d := s.acquire()
	if d == nil {
		return errClosed
	}
	defer d.Release()
	return replicated(d, visit)
}

func replicated(d *db.DB, visit func(key, value []byte) error) error {
	it, err := db.Pebble(d).NewIter(&pebble.IterOptions{LowerBound: prefixEnd(localPrefix)})
	if err != nil {
		return err
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if err := visit(it.Key(), it.Value()); err != nil {
			return err
		}
	}
	return it.Error()
}

// Verify checks the invariants of the whole state, and returns all violations as one joined error.
// It also fails if the store is closed or unreadable. It is slow and blocks Apply. The checks for
// each kind of object are at the end of the file that defines it.
func (s *Store) Verify() error {
	s.applying.Lock() // block Apply, because some checks read fields that Apply writes
	defer s.applying.Unlock()
	d := s.acquire()
	if d == nil {
		return errClosed
	}
	defer d.Release()
	v := verifier{s: s, objects: map[string]object{}, audit: auditlog.NewChecker(), now: s.Time()}
	if clock, ok := read[clockMark](s, ObjClock); ok {
		v.now = max(v.now, clock.Latest)
	}
	if err := replicated(d, v.load); err != nil {
		return err
	}
	v.checkSecrets()
	v.checkAges()
	v.checkActivity()
	v.checkRotations()
	v.checkKeys()
	v.checkDeals()
	v.checkSigners()
	v.checkIdentities()
	v.checkRoles()
	v.checkShares()
	v.checkUsage()
	v.checkRequests()
	v.checkIndexes()
	v.checkLeases()
	v.checkEvents()
	v.checkConsumers()
	v.checkRecipients()
	v.checkAuthors()
	v.checkPipelines()
	v.checkAuditLog()
	return errors.Join(v.problems...)
}

type verifier struct {
	s        *Store
	now      int64
	objects  map[string]object
	audit    *auditlog.Checker
	problems []error
}

func (v *verifier) reportf(format string, args ...any) {
	v.problems = append(v.problems, fmt.Errorf(format, args...))
}

func (v *verifier) lookup(name string) object { return v.objects[name] }

// load decodes one key-value pair of the database, and runs the checks that involve only that pair.
func (v *verifier) load(key, value []byte) error {
	name := string(key)
	if v.audit.AddKey(key, value) {
		return nil
	}
	if name == keyTime || name == keySize || name == keyHistory {
		return nil
	}
	o, err := decodeObject(name, value)
	if err != nil {
		return fmt.Errorf("object %q: %w", name, err)
	}
	if !bytes.Equal(encodeObject(o), value) {
		v.reportf("object %q is not in its canonical form", name)
	}
	if o, ok := o.(indexed); ok && o.changed() > v.s.Position().Index {
		v.reportf("object %q changed at index %d, after the last entry", name, o.changed())
	}
	if cached, known := v.s.cache.Get(name); known {
		if cached == nil || !bytes.Equal(encodeObject(cached), value) {
			v.reportf("object %q is not the one in the cache", name)
		}
	}
	v.objects[name] = o
	return nil
}
