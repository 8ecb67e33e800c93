// Package gate is the one way that every call of a client takes:
//
//	authenticate → authorise → (encrypt) → record in the log → apply → release
//
// A service says what it wants in a Call. It never sees a token, never decides and never writes to the log by itself, and it
// decrypts only what Apply has released. To make one version from another it gets a Draft, which shows no value.
//
// A crash before the command is in the log leaves nothing behind. After that the log has a record,
// and the client may or may not have received a response.
package gate

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// maxAttempts is how often the gate decides a call at most. It decides again if the read set has
// changed.
const maxAttempts = 3

// followerLag is how long a call waits until a follower has applied what the leader had applied.
const followerLag = time.Second

// Node is what the gate needs of its node; *cluster.Node is one.
type Node interface {
	ID() string
	Initialised() bool
	IsLeader() bool
	TermBegun() bool
	VerifyLeader(ctx context.Context) error
	Leader() (cluster.LeaderInfo, bool)
	Keyring() (*keyring.Keyring, error)
	Store() *fsm.Store

	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
	ProposeAfter(ctx context.Context, cmd fsm.Command, enqueued func()) (fsm.Result, error)
	ForwardRecord(ctx context.Context, cmd fsm.Command) (fsm.Result, error) // by way of the leader, from any node
}

// Config of a gate.
type Config struct {
	Node            Node
	Federation      *federation.Federation
	Clock           func() time.Time
	Logger          *slog.Logger
	Tracer          Tracer                    // nil: nobody follows calls
	KnownNetworks   *limit.KnownNetworks      // from where clients have called with a login lately
	OnAuthenticated func(ctx context.Context) // the call has a good token that ReadToken did not know; may be nil
	Limits          Limits

	Metrics prometheus.Registerer // nil: no metrics are registered
}

// Limits bound how often clients may ask.
type Limits struct {
	Principal limit.Rate          // calls of one principal
	Self      limit.Rate          // of these, the ones that need no right (policy.NeedsNoRight)
	Denials   limit.Rate          // denials of one principal that get a record of their own; the others are counted
	Anonymous limit.LimiterConfig // attempts without a valid token
}

// Gate is safe for concurrent use.
type Gate struct {
	node            Node
	limits          Limits
	clock           func() time.Time
	log             *slog.Logger
	callers         *callers
	policies        *policies
	fieldNames      *cache[fieldName, fieldName]
	federation      *federation.Federation
	throttle        *auditThrottle
	knownNetworks   *limit.KnownNetworks
	metrics         *metrics
	tracer          Tracer                    // may be nil
	onAuthenticated func(ctx context.Context) // may be nil
}

// New makes a gate. Call Run in the background.
func New(c Config) *Gate {
	return &Gate{
		node: c.Node, limits: c.Limits, clock: c.Clock, log: c.Logger, callers: newCallers(), policies: newPolicies(),
		fieldNames: &cache[fieldName, fieldName]{limit: fieldNamesBytes},
		federation: c.Federation, throttle: newAuditThrottle(c.Limits, c.KnownNetworks), metrics: newMetrics(c.Metrics), tracer: c.Tracer, onAuthenticated: c.OnAuthenticated,
		knownNetworks: c.KnownNetworks,
	}
}

// Do takes a call through the gate. It returns after the command has been applied. Only then may a value leave the cluster.
func (g *Gate) Do(ctx context.Context, c *Call) (*Result, error) {
	from := originOf(ctx)
	var request [16]byte
	counted := false
	for n := range maxAttempts {
		if c.AllowFollower { // the record goes through the leader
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
				g.awaitToken(ctx, a)
			}
		}
		a.RequestID = request
		if err := g.prepare(ctx, c, a); err != nil {
			g.countForged(a, err)
			if c.AuditDenialsOnly { // no record will show whether this node still leads
				if lost := g.confirmLead(ctx); lost != nil {
					return nil, lost
				}
			}
			return nil, err
		}
		if n == 0 {
			if err := g.limit(a, a.Caller.budget.all); err != nil {
				return nil, err
			}
			notify(ctx, a.Store, a.Caller.Principal, a.Caller.Roles)
		}
		a.counted = counted
		res, err := g.tryLive(ctx, c, a)
		counted = a.counted
		if !errors.Is(err, ErrSuperseded) {
			return res, named(err, a.Subjects)
		}
	}
	return nil, apierror.New(hizov1.ReasonSuperseded)
}

// Read takes a call through the gate whose response is read from the state after its record has
// applied. The state may change while collect reads it. If the change concerns the decision, the
// gate drops the response and decides again, on a new record.
func Read[T any](ctx context.Context, g *Gate, c *Call, collect func(res *Result) (T, error)) (T, error) {
	var none T
	for range maxAttempts {
		res, err := g.Do(ctx, c)
		if err != nil {
			return none, err
		}
		out, err := collect(res)
		if !current(res.Store, res.reads) {
			continue
		}
		if err != nil {
			return none, named(err, c.Subjects)
		}
		return out, nil
	}
	return none, apierror.New(hizov1.ReasonSuperseded)
}

// Recheck decides whether the caller of a long call may go on: whether the token is still good and
// the policies still allow what the call wants. It makes no record. Use the attempt for further
// checks of the caller.
func (g *Gate) Recheck(ctx context.Context, res *Result, c *Call) (*Attempt, error) {
	for range maxAttempts {
		a, err := g.newAttempt(c, res.origin)
		if err != nil {
			return nil, err
		}
		if err := g.prepare(ctx, c, a); err != nil {
			return nil, err
		}
		if !c.AllowFollower && a.Now >= a.Caller.Expires { // for other calls, Apply checks that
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

// Validity says how long the result of Recheck holds on an unsealed node: while the objects keep
// their indexes, and before a cluster time in Unix milliseconds. That time is 0 if a policy has
// read the time.
func (a *Attempt) Validity() (readSet []fsm.Read, until int64) {
	if a.timed {
		return a.readSet(), 0
	}
	return a.readSet(), a.Caller.Expires
}

// Allows decides about one more subject for the caller of a long call, without a record.
func (a *Attempt) Allows(t Subject) (bool, error) {
	t.Granted = a.run != nil && a.run.grants(&t)
	v, err := a.gate.decide(a, &t)
	if err != nil {
		return false, err
	}
	return v.decision.Allowed, nil
}

// RecordInternal records work that this node does by itself, such as clearing up after a call. It is not for the calls of clients.
func (g *Gate) RecordInternal(ctx context.Context, audit fsm.Audit, body fsm.Body) error {
	_, err := g.node.Propose(ctx, fsm.Command{Principal: "node/" + g.node.ID(), Audits: []fsm.Audit{audit}, Body: body})
	return err
}

// newAttempt starts an attempt on the leader's view, or on the local view if the call allows a
// follower.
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

// prepare finds out who calls and what the call is about.
func (g *Gate) prepare(ctx context.Context, c *Call, a *Attempt) (err error) {
	a.holders, a.confirmed = c.ForLeaseHolders, a.needsSignature(ctx)
	if a.Caller, err = g.authenticate(ctx, a); err != nil {
		return err
	}
	if a.Subjects = c.Subjects; c.Self != "" {
		a.Subjects = []Subject{OnIdentity(c.Self, a.Caller.Principal)}
	}
	if c.Prepare != nil {
		a.named = strings.Join(metadata.ValueFromIncomingContext(ctx, hizov1.MetaPipeline), ",") // several are no valid name
		if err := c.Prepare(a); err != nil {
			return err
		}
	}
	if len(a.Subjects) > fsm.MaxRefs {
		return apierror.Invalid("request", "a request is about at most %d values: split it", fsm.MaxRefs)
	}
	return nil
}

// limit takes a call from a budget of its caller. It counts the call if the budget is empty.
func (g *Gate) limit(a *Attempt, budget *rate.Limiter) error {
	wait, ok := allow(budget, g.clock())
	if ok {
		return nil
	}
	g.throttle.countRateLimited(a, fsm.Failed)
	g.metrics.rateLimited.Inc()
	return apierror.RateLimited(wait)
}

// ErrSuperseded has the gate begin another attempt, because the data behind the decision has
// changed.
var ErrSuperseded = errors.New("superseded")

// try decides a call, records it, and has its command applied.
func (g *Gate) try(ctx context.Context, c *Call, a *Attempt) (*Result, error) {
	verdicts, err := g.authorize(a)
	if err != nil {
		g.countForged(a, err)
		return nil, err
	}
	if v := firstDenied(verdicts); v != nil {
		return nil, g.refuse(ctx, c, a, verdicts, v)
	}
	if err := a.confirm(ctx, c); err != nil {
		return nil, g.reject(ctx, c, a, verdicts, err)
	}
	if c.AuditDenialsOnly {
		return a.newResult(fsm.Result{}), nil
	}
	if !a.counted && !a.Entitled && !slices.ContainsFunc(verdicts, func(v *verdict) bool { return !v.free }) {
		a.counted = true
		if err := g.limit(a, a.Caller.budget.self); err != nil {
			return nil, err
		}
	}
	cmd := fsm.Command{Principal: a.Caller.Name, Request: a.RequestID}
	if c.Body != nil {
		cmd.Body, err = c.Body(a)
		if err != nil && g.isReplay(c, a) {
			cmd.Body, err = &fsm.SecretDelete{}, nil
		}
		if err != nil {
			return nil, g.reject(ctx, c, a, verdicts, err)
		}
	}
	if err := g.spend(ctx, c, a, &cmd); err != nil {
		return nil, g.reject(ctx, c, a, verdicts, err)
	}
	if c.Mutation != nil {
		if cmd.Fingerprint, err = fingerprint(ctx, a.View, c.Mutation); err != nil {
			return nil, err
		}
	}
	if cmd.Audits, err = g.audits(c, a, verdicts); err != nil {
		return nil, err
	}
	cmd.Reads = a.readSet()
	if a.guessed {
		var done context.CancelFunc
		ctx, done = outliving(ctx)
		defer done()
	}
	result, err := g.traced(ctx, func(ctx context.Context) (fsm.Result, error) { return g.propose(ctx, c, a, cmd) })
	if err != nil {
		g.countAbandoned(ctx, a, err)
		return nil, err
	}
	if err := g.settle(a, result); err != nil {
		g.catchUp(ctx, c, a, result)
		return nil, err
	}
	if result.Duplicate && !c.NoReplay && !current(a.Store, cmd.Reads) {
		g.forget(a) // Apply has replayed the result, before checking whether the decision is still good
		return nil, ErrSuperseded
	}
	return a.newResult(result), nil
}

func (a *Attempt) newResult(result fsm.Result) *Result {
	return &Result{View: a.View, Result: result, Caller: a.Caller, gate: a.gate, origin: a.origin, Now: a.Now, reads: a.readSet()}
}

// isReplay reports whether a call is a retry for which Apply will replay the stored result. It may
// be impossible to build the body again: if the first try removed a variable, the variable is gone.
// Apply ignores the body of such a retry, so any body will do.
func (g *Gate) isReplay(c *Call, a *Attempt) bool {
	return c.Mutation != nil && !c.NoReplay && a.IsRetry()
}

// propose puts a command into the log.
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

// settle turns what Apply said into an error, and CodeOK into nil.
func (g *Gate) settle(a *Attempt, result fsm.Result) error {
	switch result.Code {
	case fsm.CodeSuperseded:
		g.forget(a)
		return ErrSuperseded
	case fsm.CodeExpired:
		if token, ok := a.Store.Token(a.origin.token[:]); ok && a.Store.Time() < token.Expires {
			return ErrSuperseded // something else has expired, which the command makes or changes
		}
		return apierror.New(hizov1.ReasonUnauthenticated)
	}
	return apierror.FromResult(result)
}

// grace is how long a record may take after the caller has hung up.
const grace = 10 * time.Second

// outliving returns a context for the record of a decision. A caller that hangs up must not keep
// the decision out of the log: it may have learned the decision from the time that it took.
func outliving(ctx context.Context) (context.Context, context.CancelFunc) {
	own, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	return own, func() { stop(); cancel() }
}

// countAbandoned counts an allowed call whose client hung up before the command was proposed. The command is dropped, because nobody
// wants its effect any more.
func (g *Gate) countAbandoned(ctx context.Context, a *Attempt, err error) {
	if _, proposed := errors.AsType[*cluster.UnknownOutcomeError](err); proposed || ctx.Err() == nil {
		return
	}
	g.throttle.count(countKey{
		principal: a.Caller.Name, action: string(a.Subjects[0].Action), decision: fsm.Failed, detail: "not carried out: the client hung up",
	}, a.origin.addr, names(a.Subjects)...)
}

// reject ends a call that the policies allow: with a denial for an error of Deny, and otherwise with a failure.
func (g *Gate) reject(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, err error) error {
	if d, ok := errors.AsType[*denial](err); ok {
		return g.refuse(ctx, c, a, verdicts, &verdict{missing: d.why, subject: d.subject})
	}
	return g.fail(ctx, c, a, verdicts, err)
}

// refuse records a denial, and then returns it.
func (g *Gate) refuse(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, why *verdict) error {
	for i := range a.Subjects {
		g.metrics.countDenial(a.Subjects[i].Action)
	}
	if !g.throttle.worthRecord(a, fsm.Denied) {
		return apierror.RateLimited(g.limits.Denials.Every)
	}
	audits, err := g.denials(c, a, verdicts, why)
	if err != nil {
		return err
	}
	if err := g.record(ctx, c, a, audits); err != nil {
		return err // the caller learns of no decision that is not on record
	}
	return why.denied(a)
}

// fail records a call that was allowed and could not be carried out, and then says why.
func (g *Gate) fail(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, why error) error {
	reason := apierror.From(why).Reason
	switch reason {
	case hizov1.ReasonSealed, hizov1.ReasonNotLeader, hizov1.ReasonNotInitialised, hizov1.ReasonShutdown:
		return why // this node can't record it
	case hizov1.ReasonRateLimited:
		return why // was counted where it was limited
	case hizov1.ReasonPasskeyNeeded:
		return why // the call comes again, and is recorded then
	}
	if errors.Is(why, ErrSuperseded) {
		return why
	}
	if !g.throttle.worthRecord(a, fsm.Failed) {
		return apierror.RateLimited(g.limits.Denials.Every)
	}
	audits, err := g.audits(c, a, verdicts)
	if err != nil {
		return err
	}
	for i := range audits {
		// The record names the reason, which is one of a fixed set. The message of an invalid request may quote what was typed, and
		// so may the detail.
		if reason == hizov1.ReasonInvalid {
			audits[i].Detail = a.withPipeline("")
		}
		audits[i].Decision, audits[i].Detail = fsm.Failed, because(audits[i].Detail, "not carried out: "+reason)
	}
	if err := g.record(ctx, c, a, audits); err != nil {
		return err
	}
	return why
}

// record records a call that changes nothing.
func (g *Gate) record(ctx context.Context, c *Call, a *Attempt, audits []fsm.Audit) error {
	ctx, done := outliving(ctx)
	defer done()
	propose := g.node.Propose
	if c.AllowFollower {
		propose = g.node.ForwardRecord
	}
	result, err := propose(ctx, fsm.Command{Principal: a.Caller.Name, Reads: a.readSet(), Audits: audits})
	if err != nil {
		return err
	}
	return g.settle(a, result)
}

// awaitToken gives a follower a moment to learn of a login that the client has just had at another node.
func (g *Gate) awaitToken(ctx context.Context, a *Attempt) {
	if !a.origin.bears || g.node.IsLeader() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, followerLag)
	defer cancel()
	a.Store.WaitOutdated(ctx, fsm.Read{Object: fsm.ObjToken(a.origin.token[:])}) // index 0: absent
}

// catchUp waits until a follower has applied what the leader decided on, so that the next attempt
// is not out of date again.
func (g *Gate) catchUp(ctx context.Context, c *Call, a *Attempt, result fsm.Result) {
	if !c.AllowFollower || result.Code != fsm.CodeSuperseded {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, followerLag)
	defer cancel()
	_ = a.Store.WaitApplied(ctx, result.Index) // if it fails, the next attempt says so
}

// confirmLead is an error if this node believes that it leads and does not.
func (g *Gate) confirmLead(ctx context.Context) error {
	if !g.node.IsLeader() {
		return nil
	}
	return g.node.VerifyLeader(ctx)
}

// named adds the resource's name to an error that lacks it. The caller asked for that name and was allowed to.
func named(err error, subjects []Subject) error {
	if len(subjects) == 0 || slices.ContainsFunc(subjects, func(t Subject) bool { return t.Name != subjects[0].Name }) {
		return err // it may be any of them
	}
	return apierror.About(err, subjects[0].Name)
}
