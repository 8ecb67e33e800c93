package gate

import "github.com/hizo/hizo/fsm"

// loginsWithin is how many of the newest audit records learnLogins reads. A busy cluster writes more between two calls, but a
// network that logs in often enough to use up the budget of strangers is soon among them.
const loginsWithin = 256

// learnLogins makes regulars of the networks that have logged in, by the audit records from number from on. It returns the number
// for the next call. A follower has no other way to know them: it sends their logins to the leader, and never sees their tokens.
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
			g.regulars.Add(part.Addr)
		}
	}
	return size
}
