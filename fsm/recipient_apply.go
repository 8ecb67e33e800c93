package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

func (b *Delivery) apply(t *tx) outcome {
	pinned := func(r Ref) bool { return r.Version != 0 }
	if b.Lifetime < 0 || b.Lifetime > millis(MaxLifetime) || b.Lifetime > 0 && slices.ContainsFunc(b.Injection.Refs, pinned) {
		return reject(CodeInvalid)
	}
	out := b.Injection.apply(t)
	if out.Code != CodeOK {
		return out
	}
	var until int64
	if b.Lifetime > 0 {
		until = t.time + b.Lifetime
		out.note = "end date " + timeText(until)
	}
	noted := map[Ref]bool{} // several fields of one version are one release
	for i, ref := range b.Injection.Refs {
		// An end date is noted without a rotation too: one may be set before that date.
		if until == 0 && (b.Consumer && !pinned(ref) || !t.tracksRecipients(ref.Vault, ref.Path)) {
			continue
		}
		if ref.Version = out.versions[i]; !noted[ref] {
			noted[ref] = true
			r := t.recipients(ref.Vault, ref.Path)
			r.add(t.cmd.Principal, ref.Version, t.time, until)
			t.put(objRecipients(ref.Vault, ref.Path), r)
		}
	}
	return out
}

func timeText(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// tracksRecipients says whether releases of a secret are noted that have no end date.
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

// beginRecipients records from when on releases are noted. Call it before a rotation is stored.
func (t *tx) beginRecipients(vault, path string) {
	if t.lookup(ObjRotation(vault, path)) == nil && t.lookup(ObjSecret(vault, path)) != nil {
		r := t.recipients(vault, path)
		r.Current.Since = t.time
		t.put(objRecipients(vault, path), r)
	}
}

// promoteRecipients makes the recipients of the current value those of the old one.
func (t *tx) promoteRecipients(r *Rotation) {
	next := &Recipients{Promoted: r.Attempt.Version}
	if r.Attempt.Old != 0 {
		next.Old = t.recipients(r.Vault, r.Path).Current
	}
	t.put(objRecipients(r.Vault, r.Path), next)
}

// keepAsRecipient notes a stale consumer that is about to be forgotten.
func (t *tx) keepAsRecipient(c *consumer) {
	for _, u := range c.Uses {
		if t.tracksRecipients(u.Vault, u.Path) {
			r := t.recipients(u.Vault, u.Path)
			r.addStale(c.describeUse(&u), t.time)
			t.put(objRecipients(u.Vault, u.Path), r)
		}
	}
}

// namedRecipients is how many recipients the record of a rotation names.
const namedRecipients = 3

// checkRecipients says whether the end dates of the old value have passed. It completes why, the
// reason that grace and consumers gave, by who may still use that value.
func (t *tx) checkRecipients(r *Rotation, why string) (string, bool) {
	given := t.recipients(r.Vault, r.Path)
	until := given.promisedUntil(&r.Attempt)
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
		why += "; the last end date has passed"
	}
	return why, true
}
