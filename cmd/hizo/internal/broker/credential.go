package broker

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client/leases"
	"github.com/hizo/hizo/api/client/upstreams"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// credential is one version of an upstream server's credential. It counts the sessions that use it.
// A session is one database connection or one HTTP request, and is counted from the start of its
// login.
type credential struct {
	*upstreams.Release
	route  *route
	role   name.LeaseRole
	lease  *leases.Set    // temporary database user; nil if the upstream does not use leases
	leases *values.Leases // renews lease

	// The following fields are guarded by Broker.mu.
	sessions int
	drain    event // fires to close sessions once they are idle
	end      event // fires to close sessions immediately
}

func newCredential(r *upstreams.Release, to *route) *credential {
	return &credential{Release: r, route: to, drain: newEvent(), end: newEvent()}
}

// addLease leases a temporary database user, and adds the user's name and password to the
// credential's fields.
func (c *credential) addLease(ctx context.Context, from *values.Leases) (err error) {
	if c.role, err = name.ParseLeaseRole(c.LeaseRole); err != nil {
		return err
	}
	if c.lease, err = from.Get(ctx, c.role); err != nil {
		return err
	}
	c.leases = from
	for _, field := range []string{name.LeaseUsername, name.LeasePassword} {
		value, _ := c.lease.Value(name.LeaseReference{LeaseRole: c.role, Field: field})
		c.Fields[field].Wipe()
		c.Fields[field] = value.Clone()
	}
	return nil
}

// replacedBy is called when `next` replaces c. It schedules the closing of the sessions that still
// use c. The `drain` argument is Config.Drain.
func (c *credential) replacedBy(next *credential, drain time.Duration) {
	// If the upstream was reconfigured, the new settings may be more restrictive. Force the old
	// sessions to close after closeAfter, even if they never become idle.
	if c.route != next.route || c.Secret != next.Secret || c.LeaseRole != next.LeaseRole {
		c.end.after(closeAfter)
		c.drain.after(cmp.Or(drain, movedDrain))
	}
	if drain > 0 && (c.lease != next.lease || c.Version != next.Version) {
		c.drain.after(drain)
	}
	if c.lease != nil && c.lease != next.lease {
		c.drain.after(shortlyBefore(c.leases.ValidUntil(c.lease)))
	}
	if c.Secret == next.Secret && c.Version != next.Version && !next.OldSessionsEnd.IsZero() {
		c.drain.after(shortlyBefore(next.OldSessionsEnd))
	}
}

// shortlyBefore returns how long to wait before closing idle sessions that would be terminated at
// the time `end`. Closing a session can cost a job hours of work, so the wait is as long as
// possible. It leaves a margin for busy sessions to finish their transactions: a tenth of the
// remaining time, but at least 5 seconds and at most 5 minutes.
func shortlyBefore(end time.Time) time.Duration {
	left := time.Until(end)
	return left - min(max(left/10, 5*time.Second), 5*time.Minute)
}

// event is a signal that fires at most once.
type event struct {
	done    <-chan struct{}
	fire    func()
	planned time.Time // when the event fires; zero if it is not scheduled
}

func newEvent() event {
	done := make(chan struct{})
	return event{done: done, fire: sync.OnceFunc(func() { close(done) })}
}

// after schedules the event to fire after d. If the event is already scheduled for an earlier time,
// after does nothing.
func (e *event) after(d time.Duration) {
	if at := time.Now().Add(d); e.planned.IsZero() || at.Before(e.planned) {
		e.planned = at
		time.AfterFunc(d, e.fire)
	}
}
