package fsm

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"strings"
	"time"
)

// Field names are encrypted with the values, so this file identifies a field by its position among
// the sorted names of its version. Dates grant no access. They cause warnings, and show which
// values a version has copied (see inheritExposure).

const (
	// DueSoon is how long before its expiry date a field is reported.
	DueSoon = 30 * 24 * time.Hour
	// UnusedAfter is how long a secret must go without use to be reported.
	UnusedAfter = 90 * 24 * time.Hour
	// usePrecision is the minimum time between two writes of SecretAge.Used.
	usePrecision = 24 * time.Hour
)

// FieldDates holds the dates of one field in one version.
type FieldDates struct {
	Changed int64 // when the field got its value
	Expires int64 // 0 if the field has no expiry date
}

// storedDates holds the dates of each field of a version. It is absent if all fields got their
// values with the version and none expires.
type storedDates struct{ Fields []FieldDates }

// fieldDatesBytes is the most that one FieldDates takes on the disk.
const fieldDatesBytes = 19

// DateChange says where the fields of a version get their dates. The proposer supplies it, because
// only the proposer can compare values. With the zero value, all fields are new.
type DateChange struct {
	From   uint32        // the version whose dates are copied
	Fields []FieldChange // one for each field of the resulting version
}

// FieldChange describes one field of a DateChange.
type FieldChange struct {
	Source  uint32 // position of the same value in version From, starting at 1; 0 if the value is new
	Expires int64  // a new expiry date; 0 keeps that of the source, and a negative number removes it
}

// NewDateChange returns the DateChange from a version with the fields `before` to one with the fields
// `after`. Both lists must be sorted. `unchanged` is called for the fields that are in both.
func NewDateChange(from uint32, before, after []string, unchanged func(field string) bool) DateChange {
	c := DateChange{From: from, Fields: make([]FieldChange, len(after))}
	for i, field := range after {
		if source, ok := slices.BinarySearch(before, field); ok && unchanged(field) {
			c.Fields[i].Source = uint32(source + 1)
		}
	}
	return c
}

// SecretAge summarizes the dates of a secret, so that one scan finds all secrets that are due. It is
// not part of Secret, because recording a use must not affect those who depend on or wait for that.
type SecretAge struct {
	Created int64 // when the first version was stored
	Used    int64 // when a value was last released, up to a day earlier than the true time; 0: never
	// Fields holds the earliest dates of the current version's fields. It is zero if there is no
	// readable current version.
	Fields FieldDates
}

// MaxAge is the age after which the fields of a vault's secrets are reported as old. As a command,
// it sets that age, or removes it if Millis is 0.
type MaxAge struct {
	Vault  string
	Millis int64
}

// Due says why a field should be renewed. Its values are part of the API.
type Due string

// Values of Due, the most urgent first. The empty value means that the field is not due.
const (
	DueExpired  Due = "expired" // past its expiry date
	DueOld      Due = "old"     // older than the vault's maximum age
	DueExpiring Due = "soon"    // within DueSoon of its expiry date
)

const prefixAge = "age/"

func objAge(vault, path string) string { return prefixAge + vault + "/" + path }
func objMaxAge(vault string) string    { return "maxage/" + vault }

func objDates(vault, path string, number uint32) string {
	return "dates/" + vault + "/" + path + "\x00" + string(be32(number))
}

// MaxAge returns the maximum age of a vault in milliseconds, or 0 if it has none.
func (s *Store) MaxAge(vault string) int64 {
	m, _ := read[MaxAge](s, objMaxAge(vault))
	return m.Millis
}

// SecretAge returns the summary of a secret's dates, or the zero value if the secret does not exist.
func (s *Store) SecretAge(vault, path string) SecretAge {
	age, _ := read[SecretAge](s, objAge(vault, path))
	return age
}

// SecretAges yields the path and the dates of each secret of a vault whose path has the prefix.
func (s *Store) SecretAges(vault, prefix string) iter.Seq2[string, SecretAge] {
	return func(yield func(string, SecretAge) bool) {
		root := objAge(vault, "")
		for name, o := range s.scan(root+prefix, "") {
			if !yield(name[len(root):], *o.(*SecretAge)) {
				return
			}
		}
	}
}

// FieldDates returns the dates of a version's fields by name. `fields` must hold the sorted names of
// all its fields.
func (s *Store) FieldDates(ref Ref, fields []string) map[string]FieldDates {
	s.mu.RLock()
	defer s.mu.RUnlock()
	at, out := datesOf(s, ref), make(map[string]FieldDates, len(fields))
	for i, field := range fields {
		out[field] = at(i)
	}
	return out
}

// datesOf returns a function from a field's position, starting at 0, to its dates. The dates are
// zero if the version is missing or destroyed.
func datesOf(r finder, ref Ref) func(position int) FieldDates {
	var other FieldDates
	dates := valueOf[storedDates](r, objDates(ref.Vault, ref.Path, ref.Version)).Fields
	if len(dates) == 0 {
		if v := find[storedVersion](r, objVersion(ref.Vault, ref.Path, ref.Version)); v != nil && !v.Destroyed {
			other.Changed = v.Created
		}
	}
	return func(position int) FieldDates {
		if position < len(dates) {
			return dates[position]
		}
		return other
	}
}

// Due returns the state of a field, or with SecretAge.Fields the most urgent state in a secret. The
// maximum age does not apply to a secret that has a rotation, which keeps fields such as a username
// and is reported when it is overdue.
func (s *Store) Due(vault, path string, d FieldDates, now int64) Due {
	if d.Expires != 0 && d.Expires <= now {
		return DueExpired
	}
	limit := s.MaxAge(vault)
	switch {
	case limit != 0 && d.Changed != 0 && now-d.Changed > limit && s.Index(ObjRotation(vault, path)) == 0:
		return DueOld
	case d.Expires != 0 && d.Expires-now <= millis(DueSoon):
		return DueExpiring
	}
	return ""
}

// IsUnused reports whether a readable secret has gone without use for UnusedAfter. A live consumer
// counts as use, because a process can keep a value for longer than that.
func (s *Store) IsUnused(vault, path string, age SecretAge, now int64) bool {
	since := age.Created
	if age.Used != 0 {
		since = age.Used + millis(usePrecision)
	}
	return age.Fields.Changed != 0 && now-since >= millis(UnusedAfter) &&
		!slices.ContainsFunc(s.Consumers(vault, path), func(c Consumer) bool { return c.Expires > now })
}

func (b *MaxAge) apply(t *tx) outcome {
	switch {
	case !isSegment(b.Vault) || b.Millis < 0:
		return reject(CodeInvalid)
	case t.lookup(ObjVault(b.Vault)) == nil:
		return reject(CodeNotFound)
	case b.Millis == 0:
		t.del(objMaxAge(b.Vault))
	default:
		t.put(objMaxAge(b.Vault), &MaxAge{Vault: strings.Clone(b.Vault), Millis: b.Millis})
	}
	return done()
}

// putDates stores the dates of a version, which must exist.
func (t *tx) putDates(ref Ref, c DateChange) {
	if !slices.ContainsFunc(c.Fields, func(f FieldChange) bool { return f != FieldChange{} }) {
		return
	}
	source := datesOf(once{t}, Ref{ref.Vault, ref.Path, c.From})
	dates := make([]FieldDates, len(c.Fields))
	for i, f := range c.Fields {
		if f.Source != 0 {
			dates[i] = source(int(f.Source - 1))
		}
		dates[i] = FieldDates{cmp.Or(dates[i].Changed, t.time), max(0, cmp.Or(f.Expires, dates[i].Expires))}
	}
	t.put(objDates(ref.Vault, ref.Path, ref.Version), &storedDates{dates})
}

// changeExpiry changes the expiry dates of the current version, which must be c.From.
func (t *tx) changeExpiry(vault, path string, c DateChange) outcome {
	name := ObjSecret(vault, path)
	head := find[Secret](t, name)
	switch {
	case head == nil || head.Current != c.From || t.lookup(objData(vault, path, c.From)) == nil:
		return superseded(name)
	case head.Pending != 0: // the pending version has already copied the dates
		return outcome{Result: Result{Code: CodeRotating, Version: head.Current}}
	}
	t.putDates(Ref{vault, path, c.From}, c)
	t.updateAge(head)
	return done()
}

// putSecret stores the head of a secret. The changes to its versions must be staged already.
func (t *tx) putSecret(head *Secret) {
	t.put(ObjSecret(head.Vault, head.Path), head)
	t.updateAge(head)
}

func (t *tx) updateAge(head *Secret) {
	name, age := objAge(head.Vault, head.Path), SecretAge{Created: t.time}
	have := find[SecretAge](t, name)
	if have != nil {
		age = *have
	}
	if age.Fields = earliestDates(once{t}, head); have == nil || age != *have {
		t.put(name, &age)
	}
}

// earliestDates computes SecretAge.Fields.
func earliestDates(r finder, head *Secret) FieldDates {
	v := find[storedVersion](r, objVersion(head.Vault, head.Path, head.Current))
	if v == nil || v.Destroyed || v.Deleted != 0 {
		return FieldDates{}
	}
	dates := find[storedDates](r, objDates(head.Vault, head.Path, head.Current))
	if dates == nil {
		return FieldDates{Changed: v.Created}
	}
	first := FieldDates{Changed: math.MaxInt64}
	for _, d := range dates.Fields {
		first.Changed = min(first.Changed, d.Changed)
		if d.Expires != 0 && (first.Expires == 0 || d.Expires < first.Expires) {
			first.Expires = d.Expires
		}
	}
	return first
}

// isUse reports whether a ReadVersions command with this audit action uses the values. The others
// only look at field names, or test a rotation.
func isUse(action string) bool {
	return action != "versions" && action != "policy.explain" && action != "rotation.use"
}

// markUsed records that the secrets were used. It replaces an object that no quota counts and no
// decision depends on, so it cannot make a command fail.
func (t *tx) markUsed(refs ...Ref) {
	for i, ref := range refs {
		if i > 0 && ref == refs[i-1] {
			continue // another field of the same secret
		}
		name := objAge(ref.Vault, ref.Path)
		// The last use is in the future if cluster time was set back.
		if have := find[SecretAge](t, name); have != nil &&
			(have.Used == 0 || have.Used > t.time || t.time-have.Used >= millis(usePrecision)) {
			age := *have
			age.Used = t.time
			t.put(name, &age)
		}
	}
}

// checkAges checks that the dates agree with the secrets and versions that they describe.
func (v *verifier) checkAges() {
	for name, o := range v.objects {
		_, rest, _ := strings.Cut(name, "/")
		switch o := o.(type) {
		case *Secret:
			if age := find[SecretAge](v, prefixAge+rest); age == nil || age.Fields != earliestDates(v, o) {
				v.reportf("secret %q has the wrong age %+v", name, age)
			}
		case *SecretAge:
			if v.objects["secret/"+rest] == nil {
				v.reportf("%q belongs to no secret", name)
			}
		case *storedDates:
			if v.objects[prefixData+rest] == nil {
				v.reportf("%q belongs to no version", name)
			}
		}
	}
}
