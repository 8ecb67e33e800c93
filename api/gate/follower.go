package gate

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// followerLag is the maximum time that a call waits for a follower to catch up with the leader.
const followerLag = time.Second

// awaitToken waits briefly until the caller's token has been replicated to this follower, because
// the client may have just logged in on the leader.
//
// If the token does not arrive, the node must be sure that it is invalid, because an
// UNAUTHENTICATED error makes clients discard their secret values. awaitToken therefore waits until
// this node has applied everything that the leader had applied when the call arrived. If the node
// cannot catch up, awaitToken returns a BEHIND error.
func (g *Gate) awaitToken(ctx context.Context, a *Attempt) error {
	if !a.origin.hasToken || g.node.IsLeader() && g.node.TermBegun() {
		return nil
	}
	arrived, token := time.Now(), fsm.ObjToken(a.origin.token[:])
	wait, cancel := context.WithTimeout(ctx, followerLag)
	defer cancel()
	// Wait until the token is created. The Read has Index 0, which means "does not exist", so it
	// becomes outdated as soon as the token appears.
	a.Store.WaitOutdated(wait, fsm.Read{Object: token})
	if a.Store.Index(token) != 0 || ctx.Err() != nil {
		return ctx.Err()
	}
	if g.node.IsLeader() && !g.node.TermBegun() {
		return apierror.New(hizov1.ReasonBehind)
	}
	return g.awaitLeaderPosition(ctx, a, arrived)
}

// awaitLeaderPosition waits until this follower has applied every log entry that the leader had
// applied at time `at`. It returns a BEHIND error if that takes too long.
func (g *Gate) awaitLeaderPosition(ctx context.Context, a *Attempt, at time.Time) error {
	index, err := g.leaderPosition.since(at, g.node)
	wait, cancel := context.WithTimeout(ctx, followerLag)
	defer cancel()
	if err != nil || a.Store.WaitApplied(wait, index) != nil {
		return apierror.New(hizov1.ReasonBehind)
	}
	return nil
}

// confirmDecision verifies that the authorization decision in `a` is based on up-to-date state, and
// returns ErrSuperseded if it is not. The state machine normally checks this when it applies the
// call's command, so confirmDecision is for calls that commit no command.
func (g *Gate) confirmDecision(ctx context.Context, a *Attempt) (err error) {
	if g.node.IsLeader() {
		err = g.node.VerifyLeader(ctx)
	} else {
		err = g.awaitLeaderPosition(ctx, a, time.Now())
	}
	if err == nil && !isCurrent(a.Store, a.readSet()) {
		g.evictCaller(a)
		return ErrSuperseded
	}
	return err
}

// leaderPosition fetches the leader's applied Raft index. Concurrent callers share the result, so
// that at most one request to the leader is in flight.
type leaderPosition struct {
	mu    limit.Mutex
	asked time.Time // when the last request began
	index uint64
	err   error
}

// since returns the leader's applied index, as fetched by a request that began after t. It reuses
// the last result if that is recent enough.
func (p *leaderPosition) since(t time.Time, node Node) (uint64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.asked.After(t) {
		ctx, cancel := context.WithTimeout(context.Background(), followerLag)
		defer cancel()
		p.asked = time.Now()
		p.index, p.err = node.LeaderPosition(ctx)
	}
	return p.index, p.err
}

// catchUp is called after a follower's decision was rejected as stale. It waits until the follower
// has applied the log up to result.Index, so that the next attempt uses newer state.
func (g *Gate) catchUp(ctx context.Context, c *Call, a *Attempt, result fsm.Result) {
	if !c.AllowFollower || result.Code != fsm.CodeSuperseded {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, followerLag)
	defer cancel()
	_ = a.Store.WaitApplied(ctx, result.Index) // if the wait fails, the next attempt reports the problem
}

// confirmLead returns an error if this node wrongly believes that it is the leader.
func (g *Gate) confirmLead(ctx context.Context) error {
	if !g.node.IsLeader() {
		return nil
	}
	return g.node.VerifyLeader(ctx)
}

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
