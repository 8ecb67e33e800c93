package sso

import "maps"

// maxApproved limits the size of Logins.approved. Further logins work, but cannot be retried.
const maxApproved = 256

// keepApproved stores the person of an approved device login, and returns p. The provider redeems a
// device code only once, so a client could not otherwise retry a failed commit. l.mu must be held.
func (l *Logins) keepApproved(p *Person, now int64) *Person {
	maps.DeleteFunc(l.approved, func(_ string, kept *Person) bool { return kept.Expires <= now })
	if len(l.approved) < maxApproved {
		l.approved[string(p.Ticket)] = p
	}
	return p
}

// findApproved returns the person that keepApproved has stored for a ticket, or nil.
func (l *Logins) findApproved(t *ticket) *Person {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.approved[string(t.person(nil).Ticket)]
}

// EndDevice forgets a person that PollDevice has returned. Call it once the login is committed or
// denied. Concurrent calls can get the same person before that, but the state machine issues only
// one token per Person.Ticket.
func (l *Logins) EndDevice(p *Person) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.approved, string(p.Ticket))
}
