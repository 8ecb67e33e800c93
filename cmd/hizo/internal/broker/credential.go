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

// credential is one version of an upstream's credential. Each database connection or HTTP request
// that uses the credential counts as one session, from the moment its login begins.
type credential struct {
	*upstreams.Release
	route *route
	role  name.LeaseRole
	lease *leases.Set // temporary database user; nil if the upstream does not use leases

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
	moved := c.route != next.route || c.Secret != next.Secret || c.LeaseRole != next.LeaseRole
	if moved {
		c.end.after(closeAfter)
	}
	if moved || c.lease != next.lease || c.Version != next.Version && (next.Disconnects || drain > 0) {
		c.drain.after(cmp.Or(drain, defaultDrain))
	}
}

// event is a signal that fires at most once.
type event struct {
	done    <-chan struct{}
	fire    func()
	planned bool
}

func newEvent() event {
	done := make(chan struct{})
	return event{done: done, fire: sync.OnceFunc(func() { close(done) })}
}

// after schedules the event, unless it is already scheduled.
func (e *event) after(d time.Duration) {
	if !e.planned {
		e.planned = true
		time.AfterFunc(d, e.fire)
	}
}
