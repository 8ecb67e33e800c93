package broker

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime/debug"
	"sync"
	"time"

	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

const (
	// confirmationTimeout limits how long a session waits for the cluster to confirm access to the
	// upstream. It is long enough for a leader election and two confirmation requests.
	confirmationTimeout = 8 * time.Second
	// leaseReplaceInterval is the minimum time between requests to replace a lease that the
	// upstream server has rejected. It stops a job from triggering unlimited lease requests by
	// making logins fail.
	leaseReplaceInterval  = time.Minute
	failureReportInterval = 10 * time.Second
	withheldBurst         = 20 // number of withheld responses that are each reported at once
	manyConnections       = 200
)

// lowerGCPercent trades CPU time for memory by setting GOGC to 50, unless the user has set it. It is
// called once an upstream has more than manyConnections connections. Each holds tens of kilobytes
// of TLS buffers and stacks, and the default GOGC of 100 lets memory use grow to twice that.
var lowerGCPercent = sync.OnceFunc(func() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(50)
	}
})

// connection is an accepted connection of a job. It implements proxy.Source.
type connection struct {
	u     *upstream
	conn  net.Conn
	route *route // the upstream's server settings at the time the connection was accepted

	sessions map[*proxy.Credential]*credential // guarded by Broker.mu
}

// serve proxies one connection of a job, and returns when the connection is closed.
func (u *upstream) serve(conn net.Conn, pass string) {
	u.b.mu.Lock()
	c := &connection{u: u, conn: conn, route: u.route, sessions: map[*proxy.Credential]*credential{}}
	u.connections[c] = true
	many := len(u.connections) > manyConnections
	u.b.mu.Unlock()
	if many {
		lowerGCPercent()
	}
	err := c.route.Serve(u.b.baseCtx, conn, proxy.Job{Pass: pass, Label: "hizo " + u.b.id, Source: c})
	u.b.mu.Lock()
	delete(u.connections, c)
	u.b.mu.Unlock()
	if err != nil {
		u.recordDenial(err)
		u.reportFailure(err)
	}
}

// reportFailure reports a connection failure. It is rate-limited, because a job can cause any
// number of failures.
func (u *upstream) reportFailure(err error) {
	u.b.mu.Lock()
	due := time.Since(u.lastFailureReport) >= failureReportInterval && u.b.baseCtx.Err() == nil
	if due {
		u.lastFailureReport = time.Now()
	}
	u.b.mu.Unlock()
	if due {
		u.b.cfg.Note("hizo: a connection to %s failed: %v", u.name, err)
	}
}

// Acquire implements proxy.Source.
func (c *connection) Acquire(ctx context.Context, rejected *proxy.Credential) (*proxy.Credential, error) {
	session, from, err := c.begin(ctx, rejected)
	// a retry after a rejected credential is not audited as a new connection
	if err != nil || rejected != nil {
		return session, err
	}
	if err := c.u.handle.Connection(ctx, from.Release); err != nil {
		session.Release()
		return nil, fmt.Errorf("the connection to %s could not be audited: %w", c.u.name, err)
	}
	return session, nil
}

// Rejected implements proxy.Source.
func (c *connection) Rejected() { c.u.handle.LoginRejected() }

// Withheld implements proxy.Source. It reports a response that the proxy did not forward to the
// job. A job can cause any number of these, so only the first withheldBurst are reported
// individually. Later ones are reported in aggregate.
func (c *connection) Withheld(what string) {
	u := c.u
	if u.handle.ResponseWithheld() <= withheldBurst {
		u.b.cfg.Note("hizo: %s: %s", u.name, what)
		return
	}
	if u.unreportedWithheld.Add(1) == 1 {
		u.b.working.Go(func() {
			values.Sleep(u.b.baseCtx, failureReportInterval)
			u.b.cfg.Note("hizo: %s: %s (such responses since the last report: %d)",
				u.name, what, u.unreportedWithheld.Swap(0))
		})
	}
}

// begin starts a session with the current credential.
func (c *connection) begin(ctx context.Context, rejected *proxy.Credential) (*proxy.Credential, *credential, error) {
	u := c.u
	u.b.mu.Lock()
	defer u.b.mu.Unlock()
	if rejected != nil {
		u.awaitFresh(ctx, c.sessions[rejected])
	}
	u.await(ctx, func() bool { return !u.tokenRejected })
	from := u.current
	switch {
	case u.revoked || u.tokenRejected:
		return nil, nil,
			fmt.Errorf("the permission to connect to %s was revoked, or the broker's login is no longer valid: ask a SecurityEngineer", u.name)
	case u.denied != nil:
		return nil, nil, fmt.Errorf("the cluster has denied the credential of %s: %w", u.name, u.denied)
	case from == nil || u.sinceConfirmation() >= rejectAfter:
		return nil, nil, fmt.Errorf(
			"the cluster has not confirmed the permission to connect to %s for too long: try again later", u.name)
	case from.route != c.route:
		return nil, nil, fmt.Errorf("the upstream %s has changed: connect again", u.name)
	}
	session := &proxy.Credential{Fields: from.Fields, Drain: from.drain.done, End: from.end.done}
	from.sessions++
	c.sessions[session] = from
	session.Drained = func() {
		u.b.cfg.Note("hizo: closed an idle connection to %s because its credential or its settings were replaced: "+
			"the job must connect again (in SQLAlchemy, set pool_pre_ping=True)", u.name)
	}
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

// closeIfOutdated closes an idle keep-alive connection if the upstream's server settings (u.route)
// have changed, so that the client reconnects. Only the read side is closed, so a response in
// progress can finish. The caller must hold Broker.mu.
func (c *connection) closeIfOutdated() {
	if half, ok := c.conn.(interface{ CloseRead() error }); ok && c.route != c.u.route && len(c.sessions) == 0 {
		_ = half.CloseRead() // the connection may already be closed
	}
}

// awaitFresh waits a few seconds for a newer credential after the upstream server has rejected a
// login. During a rotation, the server may get the new password slightly before the broker does.
// The wait ends early if the cluster confirms that the rejected credential is still current. The
// caller must hold b.mu.
func (u *upstream) awaitFresh(ctx context.Context, rejected *credential) {
	since := time.Now()
	if rejected == u.current && rejected.lease != nil && since.Sub(u.leaseTried) >= leaseReplaceInterval {
		u.leaseTried = since
		u.leases.Drop(rejected.role, rejected.lease)
		signal(u.due)
	}
	u.await(ctx, func() bool {
		return u.current == nil || !u.outdated() && (u.current != rejected || u.confirmed.After(since))
	})
}

// await blocks until ready returns true, confirmationTimeout expires, or ctx is done. The caller
// must hold b.mu, which is released while waiting.
func (u *upstream) await(ctx context.Context, ready func() bool) {
	if ready() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, confirmationTimeout)
	defer cancel()
	for !ready() && ctx.Err() == nil {
		news := u.stateChanged
		u.b.mu.Unlock()
		select {
		case <-news:
		case <-ctx.Done():
		}
		u.b.mu.Lock()
	}
}
