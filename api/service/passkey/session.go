package passkey

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// sessionStep is the smallest amount by which a session is extended. Each extension is a Raft log
// entry, so this minimum limits the number of writes.
const sessionStep = time.Minute

// Session returns the caller's web session, and optionally extends it. The expiry is replicated, so
// sessions survive a failover.
func (s *Service) Session(ctx context.Context, req *hizov1.SessionRequest) (*hizov1.WhoAmIResponse, error) {
	var expires int64
	call := &gate.Call{Self: policy.TokenRenew, AuditDenialsOnly: true}
	call.Prepare = func(a *gate.Attempt) error {
		if a.Caller.Method != gate.MethodWeb {
			return errWebOnly()
		}
		// Only cluster time, not this node's clock, can decide that a session has expired. If the
		// session appears to have expired, clear AuditDenialsOnly. The call then goes through the
		// Raft log, where it is checked against cluster time.
		call.AuditDenialsOnly, call.Body, expires = a.Now < a.Caller.Expires, nil, a.Caller.Expires
		if next := a.Now + gate.SessionIdle.Milliseconds(); req.GetActive() && expires < a.Caller.MaxExpires &&
			next >= expires+sessionStep.Milliseconds() {
			call.AuditDenialsOnly, expires = false, min(next, a.Caller.MaxExpires)
			call.Body = func(a *gate.Attempt) (fsm.Body, error) { return account.RenewToken(a, expires) }
		}
		return nil
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	out := account.CallerToProto(res)
	out.ExpiresUnix = expires / 1000
	return out, nil
}
