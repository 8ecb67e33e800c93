package gate

import "github.com/hizo/hizo/fsm"

// loginsWithin limits how many of the most recent audit records one learnLogins call scans. The
// scan may therefore miss logins. That is harmless, because clients on a busy network soon log in
// again.
const loginsWithin = 256

// learnLogins marks the source networks of recent logins as known, which gives those networks
// priority in rate limiting. It finds the logins in the audit log, because followers do not handle
// logins themselves. It scans from sequence number `from`, and returns the sequence number at which
// to start the next scan.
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
