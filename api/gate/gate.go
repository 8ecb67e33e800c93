// Package gate is the single path that every client call takes:
//
//	authenticate → authorize → (encrypt) → record in the log → apply → release
//
// A service describes its request in a Call, and leaves token handling, authorization and Raft
// writes to the gate. A service may decrypt only the ciphertexts that the state machine returns for
// an audited call. To edit a secret without seeing its plaintext, a service uses a Draft.
//
// If the node crashes before the call's command is in the Raft log, the call has no effect. If it
// crashes later, the call is audited, whether or not the client received a response.
package gate

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// maxAttempts is the maximum number of times that the gate tries a call. The gate tries again if an
// object that the decision depends on (the read set) has changed.
const maxAttempts = 3

// Node is the part of *cluster.Node that the gate uses.
type Node interface {
	ID() string
	Initialized() bool
	IsLeader() bool
	TermBegun() bool
	VerifyLeader(ctx context.Context) error
	Leader() (cluster.LeaderInfo, bool)
	LeaderPosition(ctx context.Context) (uint64, error)
	Keyring() (*keyring.Keyring, error)
	Store() *fsm.Store
	ReportForged()

	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
	ProposeAfter(ctx context.Context, cmd fsm.Command, enqueued func()) (fsm.Result, error)
	// commits the command through the leader; can be called on any node
	ForwardRecord(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// Config configures a Gate.
type Config struct {
	Node          Node
	Federation    *federation.Federation
	Clock         func() time.Time
	Logger        *slog.Logger
	Tracer        Tracer               // nil disables tracing
	KnownNetworks *limit.KnownNetworks // client networks that recently made an authenticated call
	// OnAuthenticated, if set, is called when the gate accepts a token that the earlier lookup in
	// Gate.ReadToken did not find.
	OnAuthenticated func(ctx context.Context)
	RateLimits      ratelimit.Config

	Metrics prometheus.Registerer // nil disables metrics
}

// Gate authenticates, authorizes and audits client calls. It is safe for concurrent use.
type Gate struct {
	node            Node
	limiter         *ratelimit.Limiter
	clock           func() time.Time
	log             *slog.Logger
	callers         *callers
	policies        *policies
	fieldNames      *cache[fieldName, fieldName]
	federation      *federation.Federation
	throttle        *auditThrottle
	knownNetworks   *limit.KnownNetworks
	metrics         *metrics
	leaderPosition  leaderPosition
	tracer          Tracer                    // may be nil
	onAuthenticated func(ctx context.Context) // may be nil
}

// New returns a gate. The caller must start Run in a goroutine.
func New(c Config) *Gate {
	return &Gate{
		node:            c.Node,
		limiter:         ratelimit.New(c.RateLimits, c.KnownNetworks),
		clock:           c.Clock,
		log:             c.Logger,
		callers:         &callers{limit: callersBytes},
		policies:        newPolicies(),
		fieldNames:      &cache[fieldName, fieldName]{limit: fieldNamesBytes},
		federation:      c.Federation,
		throttle:        &auditThrottle{pending: make(map[countKey]*tally)},
		knownNetworks:   c.KnownNetworks,
		metrics:         newMetrics(c.Metrics),
		tracer:          c.Tracer,
		onAuthenticated: c.OnAuthenticated,
	}
}

// Do authenticates, authorizes and commits a call. It returns after the command has been applied.
// Only then may a secret value be sent to the client.
func (g *Gate) Do(ctx context.Context, c *Call) (*Result, error) {
	from := originOf(ctx)
	if c.Mutation != nil {
		from.reason = incomingHeader(ctx, hizov1.MetaReason)
	}
	var request [16]byte
	counted := false
	for n := range maxAttempts {
		if c.AllowFollower { // a follower needs a leader to commit the call's audit record
			if _, known := g.node.Leader(); !known {
				return nil, apierror.New(hizov1.ReasonBehind)
			}
		}
		a, err := g.newAttempt(c, from)
		if err != nil {
			return nil, err
		}
		a.Last = n == maxAttempts-1
		if n == 0 {
			if c.Mutation != nil {
				if request, err = requestID(ctx, a.Now); err != nil {
					return nil, err
				}
			}
			if c.AllowFollower {
				if err := g.awaitToken(ctx, a); err != nil {
					return nil, err
				}
			}
		}
		a.RequestID = request
		if err := g.prepare(ctx, c, a); err != nil {
			g.countForged(a, err)
			// A call with AuditDenialsOnly commits nothing, so it cannot detect a leader change
			// through a failed commit. Check explicitly that this node is still the leader.
			if c.AuditDenialsOnly {
				if lost := g.confirmLead(ctx); lost != nil {
					return nil, lost
				}
			}
			return nil, err
		}
		if n == 0 {
			if err := g.limit(a, a.Caller.limits.AllowRequest); err != nil {
				return nil, err
			}
			sendAccessNotice(ctx, a.Store, a.Caller.Principal, a.Caller.Roles)
		}
		a.counted = counted
		res, err := g.runLiveAttempt(ctx, c, a)
		counted = a.counted
		if !errors.Is(err, ErrSuperseded) {
			return res, nameObject(err, c, a.Subjects, a.Store)
		}
	}
	return nil, apierror.New(hizov1.ReasonSuperseded)
}

// Read is like Do, for a call whose response is read from the store. The `collect` callback builds
// the response after the call has been audited. If an object that the authorization depends on
// changes meanwhile, the gate discards the response and repeats the call, with a new audit record.
func Read[T any](ctx context.Context, g *Gate, c *Call, collect func(res *Result) (T, error)) (T, error) {
	var none T
	for range maxAttempts {
		res, err := g.Do(ctx, c)
		if err != nil {
			return none, err
		}
		out, err := collect(res)
		if !isCurrent(res.Store, res.reads) {
			continue
		}
		if err != nil {
			return none, nameObject(err, c, res.subjects, res.Store)
		}
		return out, nil
	}
	return none, apierror.New(hizov1.ReasonSuperseded)
}

// Recheck verifies that the caller of a long-running call still has a valid token and the required
// permissions. It audits nothing. Use the returned attempt for further checks.
func (g *Gate) Recheck(ctx context.Context, res *Result, c *Call) (*Attempt, error) {
	for range maxAttempts {
		a, err := g.newAttempt(c, res.origin)
		if err != nil {
			return nil, err
		}
		if err := g.prepare(ctx, c, a); err != nil {
			return nil, err
		}
		// The state machine normally checks the token's expiry when it applies a command. Recheck
		// submits no command, so check the expiry here.
		if !c.AllowFollower && a.Now >= a.Caller.Expires {
			return nil, g.rejectUnauthenticated(ctx, res.origin)
		}
		verdicts, err := g.authorize(a)
		if errors.Is(err, ErrSuperseded) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if v := firstDenied(verdicts); v != nil {
			return nil, v.denied(a)
		}
		a.timed = slices.ContainsFunc(verdicts, func(v *verdict) bool { return v.decision.ReadsTime })
		return a, nil
	}
	return nil, apierror.New(hizov1.ReasonSuperseded)
}

// Validity returns the conditions under which the result of Gate.Recheck may be reused: the objects
// in `readSet` are unchanged, and cluster time is earlier than `until` (Unix milliseconds). The
// node must also remain unsealed. If a policy depends on the time, `until` is 0, so the result
// can't be reused.
func (a *Attempt) Validity() (readSet []fsm.Read, until int64) {
	if a.timed {
		return a.readSet(), 0
	}
	return a.readSet(), a.Caller.Expires
}

// Allows reports whether the caller is allowed to perform the action that t describes. The check is
// not audited.
func (a *Attempt) Allows(t Subject) (bool, error) {
	t.Granted = a.run != nil && a.run.grants(&t)
	v, err := a.gate.decide(a, &t)
	if err != nil {
		return false, err
	}
	return v.decision.Allowed, nil
}

// RecordInternal commits and audits work that this node does on its own, such as cleaning up after
// a call. Do not use it for client calls.
func (g *Gate) RecordInternal(ctx context.Context, audit fsm.Audit, body fsm.Body) error {
	_, err := g.node.Propose(ctx, fsm.Command{Principal: "node/" + g.node.ID(), Audits: []fsm.Audit{audit}, Body: body})
	return err
}

// newAttempt creates an Attempt from this node's current state. If c.AllowFollower is false, it
// fails on any node that is not the leader.
func (g *Gate) newAttempt(c *Call, from origin) (*Attempt, error) {
	get := g.leaderView
	if c.AllowFollower {
		get = g.localView
	}
	v, err := get()
	if err != nil {
		return nil, err
	}
	return &Attempt{View: v, gate: g, origin: from, Now: g.now(v.Store)}, nil
}

// prepare authenticates the caller, and determines which actions and resources the call must be
// authorized for.
func (g *Gate) prepare(ctx context.Context, c *Call, a *Attempt) (err error) {
	a.forLeaseHolders, a.confirmed = c.ForLeaseHolders, a.needsSignature(ctx)
	if a.Caller, err = g.authenticate(ctx, a); err != nil {
		return err
	}
	return g.setSubjects(ctx, c, a)
}

// setSubjects sets a.Subjects, the actions and resources that the call must be authorized for.
func (g *Gate) setSubjects(ctx context.Context, c *Call, a *Attempt) error {
	if a.Subjects = c.Subjects; c.Self != "" {
		a.Subjects = []Subject{OnIdentity(c.Self, a.Caller.Principal)}
	}
	if c.Prepare != nil {
		// Repeated headers are joined with commas. The result is not a valid pipeline name, so such
		// a call is rejected.
		a.named = strings.Join(metadata.ValueFromIncomingContext(ctx, hizov1.MetaPipeline), ",")
		if err := c.Prepare(a); err != nil {
			return err
		}
	}
	if len(a.Subjects) > fsm.MaxRefs {
		return apierror.Invalid("request", "a request is about at most %d values: split it", fsm.MaxRefs)
	}
	return nil
}

// limit applies one of the caller's rate limiters, by calling allow. If the limit is exceeded, it
// counts the rejection and returns an error.
func (g *Gate) limit(a *Attempt, allow func(now time.Time) error) error {
	err := allow(g.clock())
	if err != nil {
		g.throttle.countRateLimited(a, fsm.Failed)
		g.metrics.rateLimited.Inc()
	}
	return err
}

// ErrSuperseded makes the gate start another attempt, because an object that the decision depends
// on has changed.
var ErrSuperseded = errors.New("superseded")

// runAttempt authorizes a call, and commits its command with the audit records.
func (g *Gate) runAttempt(ctx context.Context, c *Call, a *Attempt) (*Result, error) {
	verdicts, err := g.authorize(a)
	if err != nil {
		g.countForged(a, err)
		return nil, err
	}
	a.findUnknown()
	denied := firstDenied(verdicts)
	needsPermission := a.Entitled || slices.ContainsFunc(verdicts, func(v *verdict) bool {
		return !v.needsNoPermission
	})
	if len(a.Caller.Roles) > 0 || denied == nil && needsPermission {
		a.Caller.limits.MarkPrivileged(g.clock())
	}
	if err := g.chargeVault(c, a, denied == nil); err != nil {
		return nil, err
	}
	if denied != nil {
		return nil, g.deny(ctx, c, a, verdicts, denied)
	}
	if err := a.checkWebSession(ctx, c); err != nil {
		return nil, g.reject(ctx, c, a, verdicts, err)
	}
	if c.AuditDenialsOnly {
		return a.newResult(fsm.Result{}), nil
	}
	if !a.counted && !needsPermission {
		a.counted = true
		if err := g.limit(a, a.Caller.limits.AllowSelfService); err != nil {
			return nil, err
		}
	}
	cmd := fsm.Command{Principal: a.Caller.Name, Request: a.RequestID, Attempt: attemptOf(ctx, a.RequestID)}
	if c.Body != nil {
		if cmd.Body, err = c.Body(a); err == nil && cmd.Body != nil && a.masked != nil {
			// The command would put the unknown name into the Raft log. And if the name were
			// created meanwhile, the command would take effect without being audited under it.
			err = apierror.New(hizov1.ReasonNotFound)
		}
		if err != nil && g.isReplay(c, a) {
			cmd.Body, err = &fsm.SecretDelete{}, nil
		}
		if err != nil {
			return nil, g.reject(ctx, c, a, verdicts, err)
		}
	}
	if err := g.consumeSignature(ctx, c, a, &cmd); err != nil {
		return nil, g.reject(ctx, c, a, verdicts, err)
	}
	if c.Mutation != nil {
		if cmd.Fingerprint, err = fingerprint(ctx, a.View, c.Mutation); err != nil {
			return nil, err
		}
	}
	if a.start != nil {
		err = a.start.addLogin(ctx, c, a, verdicts, &cmd)
	} else {
		cmd.Audits, err = g.buildAudits(c, a, verdicts)
	}
	if err != nil {
		return nil, err
	}
	cmd.Reads = a.readSet()
	if a.sentPassword {
		var done context.CancelFunc
		ctx, done = auditContext(ctx)
		defer done()
	}
	result, err := g.traced(ctx, func(ctx context.Context) (fsm.Result, error) { return g.propose(ctx, c, a, cmd) })
	if errors.Is(err, cluster.ErrDiskFull) {
		// The command can't be committed, but a secret version can still be destroyed while the
		// disks are full, because that frees space. If a requested version is gone, report that
		// instead of the full disks, so that clients stop using their copies.
		if gone := a.findReleased(cmd.Body); gone != nil {
			return nil, g.fail(ctx, c, a, verdicts, gone)
		}
	}
	if err != nil {
		g.countAbandoned(ctx, a, err)
		return nil, err
	}
	if err := g.checkResult(a, result); err != nil {
		g.catchUp(ctx, c, a, result)
		return nil, err
	}
	if result.Duplicate && !c.NoReplay && a.start == nil && !isCurrent(a.Store, cmd.Reads) {
		// The request is a duplicate, and the state that its authorization depends on has changed.
		// The state machine does not check this for duplicates, so retry to authorize the call
		// again.
		g.evictCaller(a)
		return nil, ErrSuperseded
	}
	return a.newResult(result), nil
}

func (a *Attempt) newResult(result fsm.Result) *Result {
	return &Result{
		View: a.View, Result: result, Caller: a.Caller, gate: a.gate, origin: a.origin, Now: a.Now, reads: a.readSet(),
		subjects: a.Subjects, masked: a.masked, oneRecord: a.start != nil, Account: a.Account(),
	}
}

// isReplay reports whether a call retries a request that was already applied. If so, the client
// gets the original result even if Call.Body now fails, for example because the object has already
// been deleted.
func (g *Gate) isReplay(c *Call, a *Attempt) bool {
	return c.Mutation != nil && !c.NoReplay && a.IsRetry()
}

// propose proposes a command to the Raft log, and returns its result.
func (g *Gate) propose(ctx context.Context, c *Call, a *Attempt, cmd fsm.Command) (fsm.Result, error) {
	switch {
	case c.AllowFollower:
		return g.node.ForwardRecord(ctx, cmd)
	case a.Ordering == nil:
		return g.node.Propose(ctx, cmd)
	}
	if a.Ordering.After != nil {
		select {
		case <-a.Ordering.After:
		case <-ctx.Done():
			return fsm.Result{}, ctx.Err()
		}
	}
	return g.node.ProposeAfter(ctx, cmd, a.Ordering.Enqueued)
}

// checkResult converts the state machine's result to an error. It returns nil for CodeOK.
func (g *Gate) checkResult(a *Attempt, result fsm.Result) error {
	switch result.Code {
	case fsm.CodeSuperseded:
		g.evictCaller(a)
		return ErrSuperseded
	case fsm.CodeExpired:
		if a.start != nil {
			break // the credential of the login has expired
		}
		if token, ok := a.Store.Token(a.origin.token[:]); ok && a.Store.Time() < token.Expires {
			// The token is still valid, so the expired object must be something else that the
			// command uses. Retry the call.
			return ErrSuperseded
		}
		return apierror.New(hizov1.ReasonUnauthenticated)
	}
	return apierror.FromResult(result)
}
