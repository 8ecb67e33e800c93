package gate

import "github.com/hizo/hizo/fsm"

// loginsWithin is how many of the newest audit records learnLogins reads. A busy cluster writes
// more between two calls, but a network that logs in often enough to exhaust the budget for
// unauthenticated clients soon appears among them.
const loginsWithin = 256

// learnLogins marks the networks with a login as known, from the audit records starting at sequence
// number from. It returns the number for the next call. A follower has no other source: it
// redirects logins to the leader, and never sees their tokens.
func (g *Gate) learnLogins(from uint64) uint64 {
	v, err := g.localView()
	if err != nil {
		return from
	}
	size := v.Store.AuditSize()
	if from >= size {
		return size
	}
	for rec, err := range v.Store.AuditRecords(max(size-min(size-from, loginsWithin), v.Store.AuditFirst()), size) {
		if err != nil || rec.Action != actionLogin || rec.Decision != fsm.Allowed || rec.Outcome != fsm.CodeOK ||
			g.now(v.Store)-rec.Time > MaxTokenTTL.Milliseconds() {
			continue
		}
		if part, err := OpenPrivate(v.Keys, rec); err == nil && part.Addr.IsValid() {
			g.knownNetworks.Add(part.Addr)
		}
	}
	return size
}
