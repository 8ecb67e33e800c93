package gate

import "github.com/hizo/hizo/fsm"

// loginsWithin is the maximum number of recent audit records that learnLogins reads per call. On a
// busy cluster, learnLogins therefore misses some logins. That is harmless. Marking a network as
// known only matters if it logs in often enough to hit the rate limits for unknown networks, and
// then one of its logins is soon seen.
const loginsWithin = 256

// learnLogins scans the audit log for logins, and marks their source networks as known, which gives
// them priority in rate limiting. Followers learn of logins only this way, because the leader
// handles all logins. The scan starts at the given sequence number, and learnLogins returns the
// number at which the next scan should start.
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
