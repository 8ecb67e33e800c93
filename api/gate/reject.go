package gate

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// auditTimeout is how long an audit record may take to commit after the client has disconnected.
const auditTimeout = 10 * time.Second

// auditContext returns a context that outlives ctx by auditTimeout, so that a client cannot avoid
// an audit record by disconnecting.
func auditContext(ctx context.Context) (context.Context, context.CancelFunc) {
	own, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(auditTimeout, cancel) })
	return own, func() { stop(); cancel() }
}

// countAbandoned counts an authorized call for the audit log if its client disconnected before the
// Raft command was proposed. In that case the command is dropped, so the call gets no audit record
// of its own.
func (g *Gate) countAbandoned(ctx context.Context, a *Attempt, err error) {
	if _, proposed := errors.AsType[*cluster.UnknownOutcomeError](err); proposed || ctx.Err() == nil {
		return
	}
	g.throttle.count(countKey{
		principal: a.Caller.Name, action: string(a.Subjects[0].Action), decision: fsm.Failed,
		detail: "not applied: the client disconnected",
	}, a.origin.addr, a.subjectNames()...)
}

// reject handles an error in a call that the policies allow. It audits an error from Deny as a
// denial, and any other error as a failure.
func (g *Gate) reject(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, err error) error {
	if d, ok := errors.AsType[*denial](err); ok {
		return g.deny(ctx, c, a, verdicts, &verdict{missing: d.why, subject: d.subject})
	}
	return g.fail(ctx, c, a, verdicts, err)
}

// deny audits a denial, and then returns the error for the client.
func (g *Gate) deny(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, why *verdict) error {
	for i := range a.Subjects {
		g.metrics.countDenial(a.Subjects[i].Action)
	}
	a.maskRejected(why.set == nil)
	if err := g.recordRejection(ctx, c, a, fsm.Denied, func() ([]fsm.Audit, error) {
		return g.buildDenials(c, a, verdicts, why)
	}); err != nil {
		return err // the audit failed, so the client must not learn of the denial
	}
	return why.denied(a)
}

// fail audits a call that was allowed but failed, and then returns the error.
func (g *Gate) fail(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, why error) error {
	reason := apierror.From(why).Reason
	switch reason {
	case hizov1.ReasonSealed, hizov1.ReasonNotLeader, hizov1.ReasonNotInitialized, hizov1.ReasonShutdown:
		return why // this node can't commit an audit record
	case hizov1.ReasonRateLimited:
		return why // the rate limiter has already counted the call
	case hizov1.ReasonPasskeyNeeded:
		return why // the client repeats the call with a signature, and that call is audited
	}
	if errors.Is(why, ErrSuperseded) {
		return why
	}
	a.maskRejected(false)
	if err := g.recordRejection(ctx, c, a, fsm.Failed, func() ([]fsm.Audit, error) {
		audits, err := g.buildAudits(c, a, verdicts)
		for i := range audits {
			// Audit only the error's reason code, which comes from a fixed set. If the request is
			// invalid, also drop the record's detail text, because it may quote user input.
			if reason == hizov1.ReasonInvalid {
				audits[i].Detail = a.withAuthority(&a.Subjects[i], true, "")
			}
			audits[i].Decision, audits[i].Detail = fsm.Failed, appendReason(audits[i].Detail, "not applied: "+reason)
		}
		return audits, err
	}); err != nil {
		return err
	}
	return why
}

// record commits the audit records of a call that changes no state.
func (g *Gate) record(ctx context.Context, c *Call, a *Attempt, audits []fsm.Audit) error {
	ctx, done := auditContext(ctx)
	defer done()
	propose := g.node.Propose
	if c.AllowFollower {
		propose = g.node.ForwardRecord
	}
	result, err := propose(ctx, fsm.Command{Principal: a.Caller.Name, Reads: a.readSet(), Audits: audits})
	if err != nil {
		return err
	}
	return g.checkResult(a, result)
}
