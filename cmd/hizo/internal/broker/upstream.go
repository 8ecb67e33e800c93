package broker

import (
	"context"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/upstreams"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// upstream holds the broker's state for one upstream server. Access checks and credential loading
// run in separate goroutines, so a slow lease request does not delay a revocation.
type upstream struct {
	b      *Broker
	name   name.Upstream
	handle *upstreams.Handle
	due    chan struct{} // signaled when the credential may be outdated

	unreportedWithheld atomic.Uint64 // see connection.Withheld

	listeners // guarded by b.opening

	// The following fields are guarded by b.mu.
	leases      *values.Leases // replaced only by the load method
	route       *route
	current     *credential          // current credential; nil once the upstream is stopped
	credentials map[*credential]bool // current credential, and older credentials that still have sessions
	connections map[*connection]bool
	latest      upstreams.State // last state reported by the cluster
	confirmed   time.Time       // start time of the last RPC that confirmed access and the credential
	cutoff      *time.Timer     // closes all sessions unless the cluster confirms access again
	// tokenRejected is set after the cluster has rejected the broker's token once. Access counts as
	// revoked only after a second rejection (see handleDenial).
	tokenRejected bool
	revoked       bool
	denied        error         // why the cluster denied a new credential; nil once one is installed
	stateChanged  chan struct{} // closed and replaced when one of the fields above changes
	// when the broker last replaced a lease because the upstream server rejected it
	leaseTried        time.Time
	lastFailureReport time.Time
	denials           denials
}

// route describes an upstream's server and the requests that jobs are allowed to send to it. Each
// credential belongs to one route, and is sent only to that route's server.
type route struct {
	proxy.Protocol
	kind    string
	options map[string]string
}

func newUpstream(b *Broker, n name.Upstream) *upstream {
	handle := upstreams.New(b.cfg.Cluster, n, b.execution())
	return &upstream{
		b: b, name: n, handle: handle, leases: b.newLeases(handle),
		due: make(chan struct{}, 1), stateChanged: make(chan struct{}), credentials: map[*credential]bool{},
		connections: map[*connection]bool{}, listeners: listeners{ports: map[uint16]proxy.Endpoint{}},
	}
}

func (b *Broker) execution() string { return b.cfg.Execution + " " + b.id }

func (b *Broker) newLeases(h *upstreams.Handle) *values.Leases {
	return values.NewLeases(b.cfg.Cluster, h.Leases(), b.execution(), b.cfg.Note)
}

// watch continuously asks the cluster to confirm that access to the upstream is still granted.
func (u *upstream) watch() {
	var have upstreams.State // starts as the zero value, so that the first Await returns immediately
	var rejection error      // the previous call's denial, if that was not final
	for pause := retryFirst; u.b.baseCtx.Err() == nil; {
		asked := time.Now()
		state, err := u.handle.Await(u.b.baseCtx, have)
		if err != nil && rejection != nil && u.b.baseCtx.Err() == nil {
			err = rejection // an outage or a local error must not hide it
		}
		have, rejection = state, nil
		switch {
		case err == nil:
			u.handleGrant(state, asked)
			pause = retryFirst
		case !client.IsDenial(err):
			values.Sleep(u.b.baseCtx, retryFirst)
		case u.handleDenial(err):
			u.b.cfg.Cluster.DiscardToken(err) // only now, so that a slow login does not keep sessions open
			values.Sleep(u.b.baseCtx, pause)
			pause = min(2*pause, retryMax)
		default:
			rejection = err
		}
	}
}

func (u *upstream) handleGrant(state upstreams.State, asked time.Time) {
	u.b.mu.Lock()
	defer u.b.mu.Unlock()
	u.latest, u.tokenRejected, u.revoked = state, false, false
	if u.current != nil && u.current.State() == state {
		u.confirm(asked)
	}
	if u.outdated() {
		signal(u.due)
	}
	u.notifyWaiters()
}

// handleDenial handles a request that the cluster denied, and reports whether the denial is final,
// meaning that access is revoked. The first "unauthenticated" error is not final, because the
// broker may have logged in again and replaced its token while the RPC was pending.
func (u *upstream) handleDenial(why error) bool {
	u.b.mu.Lock()
	known := u.revoked
	final := known || u.tokenRejected || !client.IsReason(why, hizov1.ReasonUnauthenticated)
	u.revoked, u.tokenRejected = final, !final
	if final {
		u.stop()
		signal(u.due)
	}
	u.b.mu.Unlock()
	if final && !known {
		u.b.cfg.Note("hizo: the connections to %s are closed, and new ones are rejected: %v", u.name, why)
	}
	return final
}

// revokeLeases revokes the temporary database users after access to the upstream has been revoked.
// Closing the connections is not enough, because a job could have changed its database user's
// password and could then connect directly.
func (u *upstream) revokeLeases(ctx context.Context) {
	u.b.mu.Lock()
	old := u.leases
	if u.revoked {
		u.leases = u.b.newLeases(u.handle)
	}
	u.b.mu.Unlock()
	if old == u.leases {
		return
	}
	// Revoke the leases even if ctx is canceled. Closing a job's connections often makes the job
	// exit, which cancels ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), confirmationTimeout)
	defer cancel()
	if err := old.Close(ctx); err != nil {
		u.b.cfg.Note("hizo: the leases for %s may stay until they expire: %v", u.name, err)
	}
}

// load fetches a new credential from the cluster if the current one is outdated. It must not be
// called concurrently.
func (u *upstream) load(ctx context.Context) error {
	u.revokeLeases(ctx)
	u.b.mu.Lock()
	needed, known := !u.revoked && u.outdated(), u.route
	u.b.mu.Unlock()
	if !needed {
		return nil
	}
	asked := time.Now()
	r, err := u.handle.Fetch(ctx)
	if err != nil {
		u.stopIfDenied(err)
		return err
	}
	c := newCredential(r, known)
	if known == nil || known.kind != r.Kind || !maps.Equal(known.options, r.Options) {
		c.route = &route{kind: r.Kind, options: r.Options}
		c.route.Protocol, err = proxy.New(r.Kind, r.Options)
	}
	if err == nil && r.LeaseRole != "" {
		err = c.addLease(ctx, u.leases)
	}
	if err != nil {
		r.Wipe()
		u.stopIfDenied(err)
		return fmt.Errorf("upstream %s: %w", u.name, err)
	}
	u.b.mu.Lock()
	defer u.b.mu.Unlock()
	if u.revoked {
		r.Wipe()
		return nil
	}
	u.install(c)
	u.confirm(asked)
	return nil
}

// stopIfDenied closes all sessions if err means that the cluster has denied the request for a new
// credential. It ignores "unauthenticated" errors, which u.watch handles.
func (u *upstream) stopIfDenied(err error) {
	if client.IsDenial(err) && !client.IsReason(err, hizov1.ReasonUnauthenticated) {
		u.b.mu.Lock()
		defer u.b.mu.Unlock()
		u.denied = err
		u.stop()
	}
}

// The methods below require b.mu to be held.

func (u *upstream) outdated() bool {
	c := u.current
	return c == nil || c.State() != u.latest || c.lease != nil && !u.leases.Holds(c.role, c.lease)
}

func (u *upstream) notifyWaiters() {
	close(u.stateChanged)
	u.stateChanged = make(chan struct{})
}

func (u *upstream) confirm(asked time.Time) {
	if asked.After(u.confirmed) {
		u.confirmed = asked
	}
	if u.cutoff != nil {
		u.cutoff.Stop()
	}
	u.cutoff = time.AfterFunc(closeAfter-time.Since(u.confirmed), func() {
		u.b.mu.Lock()
		due := u.current != nil && u.sinceConfirmation() >= closeAfter
		if due {
			u.stop()
		}
		u.b.mu.Unlock()
		if due {
			u.b.cfg.Note("hizo: the connections to %s are closed: the cluster has not confirmed access for %v",
				u.name, closeAfter)
		}
	})
}

// sinceConfirmation returns the time since the cluster last confirmed access to the upstream. It
// also checks the wall clock, because the monotonic clock stops while the machine is suspended.
func (u *upstream) sinceConfirmation() time.Duration {
	return max(time.Since(u.confirmed), time.Since(u.confirmed.Round(0)))
}

// install makes c the current credential, and schedules the closing of older credentials' sessions.
func (u *upstream) install(c *credential) {
	u.current, u.route, u.denied = c, c.route, nil
	for old := range u.credentials {
		old.replacedBy(c, u.b.cfg.Drain)
		u.dropUnused(old)
	}
	u.credentials[c] = true
	for conn := range u.connections {
		conn.closeIfOutdated()
	}
	signal(u.b.changed)
	u.notifyWaiters()
}

// stop closes all sessions. Each credential is wiped after its last session has closed.
func (u *upstream) stop() {
	u.current = nil
	for c := range u.credentials {
		c.end.fire()
		u.dropUnused(c)
	}
	signal(u.b.changed)
	u.notifyWaiters()
}

func (u *upstream) dropUnused(c *credential) {
	if c.sessions == 0 && c != u.current {
		delete(u.credentials, c)
		c.Wipe()
		signal(u.b.changed)
	}
}
