package gate

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// LiveView represents a web UI page that repeats its queries whenever the cluster's state changes.
// Every call is authorized, but only the first call and the first denial of each action are
// audited. All calls must use the same token. They must not change state or return secret values.
//
// Only server code can create a LiveView, so a client can't use one to avoid being audited.
type LiveView struct {
	screen string
	opened atomic.Pointer[Result] // result of the first call; set once its audit record has committed
	denied sync.Map               // actions whose denial was already audited
}

type liveKey struct{}

var errNotLive = errors.New("a live screen may only read, and only with the token that opened it")

// WithLiveView returns a new LiveView and the context for its calls. The `screen` argument is a
// constant page name for the audit record. The page's URL is not audited, because it may hold a
// search text.
func WithLiveView(ctx context.Context, screen string) (context.Context, *LiveView) {
	l := &LiveView{screen: screen}
	return context.WithValue(ctx, liveKey{}, l), l
}

// runLiveAttempt is like runAttempt, but applies the rules of LiveView if ctx belongs to one.
func (g *Gate) runLiveAttempt(ctx context.Context, c *Call, a *Attempt) (*Result, error) {
	l, live := ctx.Value(liveKey{}).(*LiveView)
	if !live {
		return g.runAttempt(ctx, c, a)
	}
	first := l.opened.Load()
	if c.Body != nil || c.Mutation != nil || first != nil && first.Caller.TokenHash != a.Caller.TokenHash {
		return nil, errNotLive
	}
	if first == nil {
		opening := *c
		opening.AuditDenialsOnly, opening.Detail, opening.Reason = false, "live screen "+l.screen, ""
		res, err := g.runAttempt(ctx, &opening, a)
		if err == nil {
			l.opened.Store(res)
		}
		return res, err
	}
	// The state machine normally checks the token's expiry, but this call submits no Raft command.
	// So check the expiry here.
	if a.Now >= a.Caller.Expires {
		return nil, apierror.New(hizov1.ReasonUnauthenticated)
	}
	verdicts, err := g.authorize(a)
	if err != nil {
		return nil, err
	}
	if v := firstDenied(verdicts); v != nil {
		action := a.Subjects[0].Action
		if _, recorded := l.denied.Load(action); recorded {
			return nil, v.denied(a)
		}
		_, err := g.runAttempt(ctx, c, a)
		if err == nil { // the permission was granted since the check above, so start over
			return nil, ErrSuperseded
		}
		if apierror.From(err).Reason == hizov1.ReasonPermissionDenied {
			l.denied.Store(action, true)
		}
		return nil, err
	}
	if a.confirmed || a.checkWebSession(ctx, c) != nil {
		return nil, errNotLive
	}
	return a.newResult(fsm.Result{}), nil
}

// Changed returns a channel that is closed at the next change of the cluster's state. It returns
// nil until the page's first query has completed.
func (l *LiveView) Changed() <-chan struct{} {
	if res := l.opened.Load(); res != nil {
		return res.Store.Changed()
	}
	return nil
}

// confirmWait is how long ConfirmLeader waits for a quorum.
const confirmWait = 5 * time.Second

// ConfirmLeader returns an error if it cannot confirm that this node is still the leader. Call it
// before sending an update to the browser, because a deposed leader may not know that the user's
// permission was revoked.
func (l *LiveView) ConfirmLeader(ctx context.Context) error {
	res := l.opened.Load()
	if res == nil {
		return nil // no call has completed yet, so there is nothing to confirm
	}
	ctx, cancel := context.WithTimeout(ctx, confirmWait)
	defer cancel()
	return res.gate.node.VerifyLeader(ctx)
}
