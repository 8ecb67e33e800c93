package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A recipient is a principal that received a secret value, but does not report which version it is
// using. A recipient can declare an expiry: the time until which it will use the value. A rotation
// keeps the old value valid until that time. If no expiry was declared, the rotation does not wait,
// and only reports that the old value may still be in use.
//
// On disk:
//
//	recipients/ VAULT / PATH     Recipients
//	requester/ HASH              storedRequester
//
// Recipients exists only for secrets that have had a rotation configured, or were read with an
// expiry.

// Delivery is a command that reads secret values, like Injection. It also records that the caller
// has received those values (see Recipient).
type Delivery struct {
	Injection Injection
	// Lifetime is how long the caller will use the values, in ms from Result.Time. A rotation keeps
	// the values valid for that long. Lifetime is at most MaxLifetime, and 0 means unknown. If it
	// is set, the references must not name a specific version. Otherwise a caller could keep an old
	// version valid forever by reading it repeatedly.
	Lifetime int64
	// Consumer is true if the caller also registers as a consumer, which reports the secret
	// versions that it uses. The caller is then recorded as a recipient only for references that
	// name a specific version.
	Consumer bool
	// Requester describes the request, so that its access can be checked again later (see
	// AccessReview). It is stored with the Recipient only if Lifetime is set.
	Requester *Requester
}

// Recipient summarizes one principal's reads of one secret. Reads with a declared expiry
// (Delivery.Lifetime) and reads without one are counted in separate entries.
type Recipient struct {
	Principal   string // empty in the overflow entry, which combines all principals beyond MaxRecipients
	Version     uint32 // newest secret version that the principal received
	Count       uint64 // number of reads
	First, Last int64  // cluster times of the first and the last read
	Until       int64  // cluster time until which the value must stay valid for this recipient; 0 if unknown
	Requester   string // names the storedRequester of the last read; empty if Until is 0, and in the overflow entry
	// SharedWith is the reader's vault if it has read through a share and Until is set. Each such
	// vault has its own overflow entry, so that removing its share cancels all of its expiries.
	SharedWith string
}

// RecipientList holds the principals that received a secret between two rotations.
type RecipientList struct {
	Since   int64       // reads before this cluster time may be missing; 0 if the list is complete
	Entries []Recipient // up to MaxRecipients named entries, plus the overflow entries
}

// Recipients holds the recipients of one secret.
type Recipients struct {
	Promoted uint32        // secret version that the last rotation made current; 0 if there was no rotation
	Current  RecipientList // recipients of the Promoted version or a later version
	Old      RecipientList // recipients of the value that the last rotation replaced
}

const prefixRecipients = "recipients/"

func objRecipients(vault, path string) string { return prefixRecipients + vault + "/" + path }

// add records that a principal received a secret version without declaring an expiry.
func (r *Recipients) add(principal string, version uint32, at int64) {
	r.addRead(Recipient{Principal: principal, Version: version, Last: at})
}

// addRead records one read at the time read.Last. It clones the list before changing it, so it is
// safe to call on a shallow copy of a stored object. It returns the changed entry.
func (r *Recipients) addRead(read Recipient) *Recipient {
	l := &r.Current
	if read.Version < r.Promoted {
		l = &r.Old
	}
	l.Entries = slices.Clone(l.Entries)
	read.Count, read.First = 1, read.Last
	return l.merge(read, MaxRecipients)
}

// merge adds the read statistics in `reads` to the entry of the same principal, and returns that
// entry. If the principal has no entry and the list already has `limit` entries, merge uses an
// overflow entry instead.
func (l *RecipientList) merge(reads Recipient, limit int) *Recipient {
	same := func(e Recipient) bool {
		return e.Principal == reads.Principal && e.SharedWith == reads.SharedWith && (e.Until == 0) == (reads.Until == 0)
	}
	i := slices.IndexFunc(l.Entries, same)
	if i < 0 && len(l.Entries) >= limit {
		reads.Principal, reads.Requester = "", ""
		i = slices.IndexFunc(l.Entries, same)
	}
	if i < 0 {
		reads.Principal, reads.SharedWith = strings.Clone(reads.Principal), strings.Clone(reads.SharedWith)
		l.Entries = append(l.Entries, reads)
		return &l.Entries[len(l.Entries)-1]
	}
	e := &l.Entries[i]
	e.Count += reads.Count
	e.Version, e.Until = max(e.Version, reads.Version), max(e.Until, reads.Until)
	e.First, e.Last = min(e.First, reads.First), max(e.Last, reads.Last)
	return e
}

// maxUntrackedRecipients is the limit on a secret's list of recipients if the secret has no
// rotation configured. It is much lower than MaxRecipients, because these lists are not subject to
// a quota. This way, the number of long lists is bounded by the number of rotations.
const maxUntrackedRecipients = 4

// putRecipients stores the recipients of a secret. If the secret has no rotation configured, it
// first shortens the lists to maxUntrackedRecipients.
func (t *tx) putRecipients(vault, path string, r *Recipients) {
	if !t.tracksRecipients(vault, path) {
		for _, l := range []*RecipientList{&r.Current, &r.Old} {
			entries := l.Entries
			l.Entries = nil
			for _, e := range entries {
				l.merge(e, maxUntrackedRecipients)
			}
		}
	}
	t.put(objRecipients(vault, path), r)
}

// addStale records a consumer as a recipient if the consumer's heartbeat has timed out. Such a
// consumer never unregistered, so its process may still be using the secret.
func (r *Recipients) addStale(c Consumer, now int64) {
	if c.Expires <= now && c.Version != 0 {
		r.add(c.Principal, c.Version, c.Since)
	}
}

// promisedUntil returns the cluster time until which the current rotation attempt must keep the
// secret's old value valid. That time follows from the expiries that the value's recipients
// declared. It is 0 if no recipient declared an expiry.
func (r *Recipients) promisedUntil(rotation *Rotation) (until int64) {
	if rotation.OneValue {
		return 0 // the old value has already stopped working
	}
	a := &rotation.Attempt
	for _, e := range r.Old.Entries {
		if e.Until != 0 {
			// Cap the recipient's expiry at MaxLifetime after the new version became current. A
			// later expiry is possible only if cluster time was wrong when it was recorded.
			until = max(until, min(e.Until, a.Promoted+millis(MaxLifetime))+millis(LifetimeMargin))
		}
	}
	return until
}

// Recipients returns the principals that received a secret. It includes consumers whose
// registration has expired.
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

// PromisedUntil returns the cluster time, in Unix milliseconds, until which a rotated secret's old
// value must stay valid. That time is the latest expiry declared by a recipient of the value, plus
// LifetimeMargin. PromisedUntil returns 0 if no recipient declared an expiry.
func (s *Store) PromisedUntil(r *Rotation) int64 {
	given, _ := read[Recipients](s, objRecipients(r.Vault, r.Path))
	return given.promisedUntil(r)
}

func (b *Delivery) apply(t *tx) outcome { return b.deliver(t, len(t.cmd.Audits)) }

// deliver reads the values with Injection.inject, and records the caller as their recipient.
func (b *Delivery) deliver(t *tx, audits int) outcome {
	pinned := func(r Ref) bool { return r.Version != 0 }
	if b.Lifetime < 0 || b.Lifetime > millis(MaxLifetime) ||
		b.Lifetime > 0 && slices.ContainsFunc(b.Injection.Refs, pinned) {
		return reject(CodeInvalid)
	}
	out := b.Injection.inject(t, audits)
	if out.Code != CodeOK {
		return out
	}
	var until int64
	var requester string
	if b.Lifetime > 0 {
		until, requester = t.time+b.Lifetime, t.putRequester(b.Requester)
		out.note = "expiry " + timeText(until)
	}
	noted := map[Ref]bool{} // references to several fields of one secret version count as one read
	for i, ref := range b.Injection.Refs {
		// Skip a read without a declared expiry if the secret has no rotation, or if the caller
		// reports its version as a consumer. Always record a read that declares an expiry, because
		// a rotation may be configured before that expiry.
		if until == 0 && (b.Consumer && !pinned(ref) || !t.tracksRecipients(ref.Vault, ref.Path)) {
			continue
		}
		if ref.Version = out.versions[i]; !noted[ref] {
			noted[ref] = true
			r := t.recipients(ref.Vault, ref.Path)
			read := Recipient{Principal: t.cmd.Principal, Version: ref.Version, Last: t.time, Until: until}
			if until != 0 && b.Requester != nil && b.Requester.vault() != ref.Vault {
				read.SharedWith = b.Requester.vault()
			}
			if e := r.addRead(read); until != 0 && e.Principal != "" {
				e.Requester = requester
			}
			t.putRecipients(ref.Vault, ref.Path, r)
		}
	}
	return out
}

func timeText(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// tracksRecipients reports whether all recipients of a secret are recorded, including those that
// declare no expiry. That is the case if the secret has a rotation configured.
func (t *tx) tracksRecipients(vault, path string) bool {
	return t.lookup(ObjRotation(vault, path)) != nil
}

// recipients returns a copy of the recipients of a secret.
func (t *tx) recipients(vault, path string) *Recipients {
	if have := find[Recipients](t, objRecipients(vault, path)); have != nil {
		return new(*have)
	}
	return &Recipients{Current: RecipientList{Since: t.time}}
}

// beginRecipients records the time at which the tracking of a secret's recipients starts. Call it
// before storing the secret's Rotation.
func (t *tx) beginRecipients(vault, path string) {
	if t.lookup(ObjRotation(vault, path)) == nil && t.lookup(ObjSecret(vault, path)) != nil {
		r := t.recipients(vault, path)
		r.Current.Since = t.time
		t.put(objRecipients(vault, path), r)
	}
}

// promoteRecipients moves Recipients.Current to Recipients.Old when a rotation makes a new version
// current.
func (t *tx) promoteRecipients(r *Rotation) {
	next := &Recipients{Promoted: r.Attempt.Version}
	if r.Attempt.Old != 0 {
		next.Old = t.recipients(r.Vault, r.Path).Current
	}
	t.put(objRecipients(r.Vault, r.Path), next)
}

// keepAsRecipient records an expired consumer as a recipient of its secrets. Call it before
// deleting the consumer.
func (t *tx) keepAsRecipient(c *consumer) {
	for i, u := range c.Uses {
		if !c.Denied[i] && t.tracksRecipients(u.Vault, u.Path) {
			r := t.recipients(u.Vault, u.Path)
			r.addStale(c.describeUse(&u), t.time)
			t.put(objRecipients(u.Vault, u.Path), r)
		}
	}
}

// namedRecipients is the maximum number of recipients that a rotation's history entry lists by
// name.
const namedRecipients = 3

// checkRecipients reports whether a rotated secret's old value can be retired. The value can be
// retired once every expiry that its recipients declared has passed. The string result is `why`,
// followed by a list of the principals that may still be using the value.
func (t *tx) checkRecipients(r *Rotation, why string) (string, bool) {
	given := t.recipients(r.Vault, r.Path)
	until := given.promisedUntil(r)
	if t.time < until {
		return "", false
	}
	for _, c := range t.consumersOf(r.Vault, r.Path) {
		given.addStale(c.describeUse(c.findUse(r.Vault, r.Path)), t.time)
	}
	if !r.Wait {
		if behind := len(t.laggingConsumers(r.Vault, r.Path, r.Attempt.Version)); behind > 0 {
			why += fmt.Sprintf("; consumers that still use an older version: %d", behind)
		}
	}
	var unknown []string
	for _, e := range given.Old.Entries {
		if e.Until == 0 {
			unknown = append(unknown, cmp.Or(e.Principal, "others"))
		}
	}
	if len(unknown) > namedRecipients {
		unknown = append(unknown[:namedRecipients], "others")
	}
	switch {
	case len(unknown) > 0:
		if why == allMoved {
			why = "no consumer is left to wait for"
		}
		why += "; given the old value, end unknown: " + strings.Join(unknown, ", ")
	case why == allMoved && given.Old.Since != 0:
		why += fmt.Sprintf("; other runs before %s are not known", timeText(given.Old.Since))
	}
	if until > r.Attempt.Promoted+r.Grace {
		why += "; the last lifetime has expired"
	}
	return why, true
}

// checkRecipients checks that each recipient list belongs to an existing secret, is within its size
// limit, and covers the right range of versions.
func (v *verifier) checkRecipients() {
	for name, o := range v.objects {
		r, ok := o.(*Recipients)
		if !ok {
			continue
		}
		if head := find[Secret](v, "secret/"+strings.TrimPrefix(name, prefixRecipients)); head == nil ||
			r.Promoted > head.Current {
			v.reportf("%q has no secret that has reached version %d", name, r.Promoted)
		}
		for old, l := range map[bool]RecipientList{false: r.Current, true: r.Old} {
			for i, e := range l.Entries {
				if i >= MaxRecipients && e.Principal != "" || e.Count == 0 || e.First > e.Last ||
					(e.Version < r.Promoted) != old {
					v.reportf("%q: entry %d is out of place: %+v", name, i, e)
				}
			}
		}
	}
}
