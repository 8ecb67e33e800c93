package fsm

import (
	"slices"
	"strings"
)

// A recipient is a principal that was given a value and does not report what it uses, as a consumer
// does. If the value came with an end date, a rotation keeps it valid until then. Otherwise the end
// of its use is unknown, and a rotation can only name the recipient.
//
// On disk:
//
//	recipients/ VAULT / PATH     Recipients; only of secrets that have had a rotation or were released with an end date

// Delivery releases values as Injection does, and notes the command's principal as their recipient.
type Delivery struct {
	Injection Injection
	// Lifetime in ms, at most MaxLifetime: the values are used until Result.Time + Lifetime. 0: the
	// end is unknown. With a lifetime no reference may name a version, because a recipient could
	// keep an old value valid forever that way.
	Lifetime int64
	// Consumer says that the process registers as a consumer. Only references that name a version
	// are noted then.
	Consumer bool
}

// Recipient sums up the releases of one secret to one principal: either those with an end date, or
// those without.
type Recipient struct {
	Principal   string // "": all principals for which the list had no room
	Version     uint32 // the newest version that was released
	Count       uint64 // releases
	First, Last int64  // cluster time of the first and the last release
	Until       int64  // the last end date, in cluster time; 0: unknown
}

// RecipientList has the recipients of the values between two promotions.
type RecipientList struct {
	Since   int64       // releases before this cluster time may be missing; 0: none are
	Entries []Recipient // at most MaxRecipients, and two without a principal
}

// Recipients of one secret.
type Recipients struct {
	Promoted uint32        // the version that a rotation made current last; 0: none
	Current  RecipientList // of that version and later ones
	Old      RecipientList // of the value that it replaced
}

func objRecipients(vault, path string) string { return "recipients/" + vault + "/" + path }

// add notes one release. It copies the list that it changes, so r may be a shallow copy of a stored
// object.
func (r *Recipients) add(principal string, version uint32, at, until int64) {
	l := &r.Current
	if version < r.Promoted {
		l = &r.Old
	}
	l.Entries = slices.Clone(l.Entries)
	same := func(e Recipient) bool { return e.Principal == principal && (e.Until == 0) == (until == 0) }
	i := slices.IndexFunc(l.Entries, same)
	if i < 0 && len(l.Entries) >= MaxRecipients {
		principal = ""
		i = slices.IndexFunc(l.Entries, same)
	}
	if i < 0 {
		i = len(l.Entries)
		l.Entries = append(l.Entries, Recipient{Principal: strings.Clone(principal), First: at})
	}
	e := &l.Entries[i]
	e.Count++
	e.Version, e.First, e.Last, e.Until = max(e.Version, version), min(e.First, at), max(e.Last, at), max(e.Until, until)
}

// addStale notes a consumer that is stale at now. It has not left, so its process may still run.
func (r *Recipients) addStale(c Consumer, now int64) {
	if c.Expires <= now && c.Version != 0 {
		r.add(c.Principal, c.Version, c.Since, 0)
	}
}

// promisedUntil is the cluster time before which the old value of a promoted attempt must not end;
// 0: there is none.
func (r *Recipients) promisedUntil(a *RotationAttempt) (until int64) {
	for _, e := range r.Old.Entries {
		if e.Until != 0 {
			// A later date than the longest lifetime allows is from before cluster time was set
			// back.
			until = max(until, min(e.Until, a.Promoted+millis(MaxLifetime))+millis(LifetimeMargin))
		}
	}
	return until
}

// Recipients returns the recipients of a secret, with its stale consumers among them.
func (s *Store) Recipients(vault, path string) Recipients {
	now := s.Time()
	r, ok := read[Recipients](s, objRecipients(vault, path))
	if !ok && s.Index(ObjSecret(vault, path)) != 0 {
		r.Current.Since = now
	}
	for _, c := range s.Consumers(vault, path) {
		r.addStale(c, now)
	}
	return r
}

// PromisedUntil is the cluster time, in Unix milliseconds, before which the old value of a promoted
// attempt must not end: its last end date and LifetimeMargin. It is 0 if the value was never
// released with an end date.
func (s *Store) PromisedUntil(r *Rotation) int64 {
	given, _ := read[Recipients](s, objRecipients(r.Vault, r.Path))
	return given.promisedUntil(&r.Attempt)
}
