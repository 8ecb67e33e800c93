package gate

import "github.com/hizo/hizo/fsm"

// loginsWithin is the maximum number of recent audit records that learnLogins reads per call. A
// busy cluster writes more records than that between two calls. That is harmless: a network that
// logs in often enough to exhaust the budget for unauthenticated clients soon appears in the
// sample.
const loginsWithin = 256

// learnLogins scans the audit log for logins, and marks their source networks as known. The
// argument is the first sequence number to scan, and the result is the argument for the next call.
// Followers learn of logins only this way, because they redirect logins to the leader.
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
