package broker

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/hizo/hizo/api/proxy"
)

const (
	// patience bounds the wait of a session for the cluster's word. It covers an election and two confirmations.
	patience = 8 * time.Second
	// leaseEvery is the least time between two replacements of a refused lease. A job can have each one refused.
	leaseEvery    = time.Minute
	complainEvery = 10 * time.Second
)

// connection is an accepted connection of a job. It implements proxy.Source.
type connection struct {
	u     *upstream
	conn  net.Conn
	route *route // at the time when it was accepted

	sessions map[*proxy.Credential]*credential // guarded by Broker.mu
}

// serve returns when the connection has ended.
func (u *upstream) serve(conn net.Conn, pass string) {
	u.b.mu.Lock()
	c := &connection{u: u, conn: conn, route: u.route, sessions: map[*proxy.Credential]*credential{}}
	u.connections[c] = true
	u.b.mu.Unlock()
	err := c.route.Serve(u.b.life, conn, proxy.Job{Pass: pass, Label: "hizo " + u.b.id, Source: c})
	u.b.mu.Lock()
	delete(u.connections, c)
	u.b.mu.Unlock()
	if err != nil {
		u.complain(err)
	}
}

// complain reports few failures, because a job can cause any number of them.
func (u *upstream) complain(err error) {
	u.b.mu.Lock()
	due := time.Since(u.complained) >= complainEvery && u.b.life.Err() == nil
	if due {
		u.complained = time.Now()
	}
	u.b.mu.Unlock()
	if due {
		u.b.cfg.Note("hizo: a connection to %s failed: %v", u.name, err)
	}
}

// Acquire implements proxy.Source.
func (c *connection) Acquire(ctx context.Context, refused *proxy.Credential) (*proxy.Credential, error) {
	session, from, err := c.begin(ctx, refused)
	if err != nil || refused != nil { // a second attempt is the same connection
		return session, err
	}
	if err := c.u.handle.Connection(ctx, from.Release); err != nil {
		session.Release()
		return nil, fmt.Errorf("the connection to %s can't be put on record: %w", c.u.name, err)
	}
	return session, nil
}

// Refused implements proxy.Source.
func (c *connection) Refused() { c.u.handle.LoginRefused() }

// begin counts a session of the current credential.
func (c *connection) begin(ctx context.Context, refused *proxy.Credential) (*proxy.Credential, *credential, error) {
	u := c.u
	u.b.mu.Lock()
	defer u.b.mu.Unlock()
	if refused != nil {
		u.awaitFresh(ctx, c.sessions[refused])
	}
	u.await(ctx, func() bool { return !u.doubted })
	from := u.current
	switch {
	case u.withdrawn || u.doubted:
		return nil, nil, fmt.Errorf("the right to connect to %s was withdrawn, or the broker's login has ended: ask a SecurityEngineer", u.name)
	case from == nil || u.silence() >= refuseAfter:
		return nil, nil, fmt.Errorf("the cluster has not confirmed the right to connect to %s for too long: try again later", u.name)
	case from.route != c.route:
		return nil, nil, fmt.Errorf("the upstream %s has changed: connect again", u.name)
	}
	session := &proxy.Credential{Fields: from.Fields, Version: from.Version, Drain: from.drain.done, End: from.end.done}
	from.sessions++
	c.sessions[session] = from
	session.Release = func() {
		u.b.mu.Lock()
		defer u.b.mu.Unlock()
		from.sessions--
		delete(c.sessions, session)
		u.dropUnused(from)
		c.closeIfOutdated()
	}
	return session, from, nil
}

// closeIfOutdated makes a client that keeps its connection between requests connect again, to the new route. What is left of an
// response can still be written. Broker.mu is held.
func (c *connection) closeIfOutdated() {
	if half, ok := c.conn.(interface{ CloseRead() error }); ok && c.route != c.u.route && len(c.sessions) == 0 {
		_ = half.CloseRead() // it may be closed already
	}
}

// awaitFresh waits for a newer credential, or until the cluster has confirmed the refused one anew. That takes some seconds, and
// they are needed: a server that holds only one password has the new one shortly before the cluster releases it. b.mu is held.
func (u *upstream) awaitFresh(ctx context.Context, refused *credential) {
	since := time.Now()
	if refused == u.current && refused.lease != nil && since.Sub(u.leaseTried) >= leaseEvery {
		u.leaseTried = since
		u.leases.Drop(refused.role, refused.lease)
		signal(u.due)
	}
	u.await(ctx, func() bool {
		return u.current == nil || !u.outdated() && (u.current != refused || u.confirmed.After(since))
	})
}

// await returns when ready is true, or when patience or ctx has ended. b.mu is held, and released while it waits.
func (u *upstream) await(ctx context.Context, ready func() bool) {
	if ready() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for !ready() && ctx.Err() == nil {
		news := u.news
		u.b.mu.Unlock()
		select {
		case <-news:
		case <-ctx.Done():
		}
		u.b.mu.Lock()
	}
}
