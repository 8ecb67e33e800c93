package api

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// sessionStep is the least by which a session is extended, because each extension is a record.
const sessionStep = time.Minute

// Session tells the page whose session it has. The end of the session is in the replicated state, so the next leader knows it too.
func (s *passkeyService) Session(ctx context.Context, req *hizov1.SessionRequest) (*hizov1.WhoAmIResponse, error) {
	var expires int64
	call := &gate.Call{Self: policy.TokenRenew, Unrecorded: true}
	call.Prepare = func(r *gate.Round) error {
		if r.Caller.Method != gate.MethodWeb {
			return errWebOnly()
		}
		// If the session is over by this node's clock but not yet by the log's time, Apply has to decide.
		call.Unrecorded, call.Body, expires = r.Now < r.Caller.Expires, nil, r.Caller.Expires
		if next := r.Now + gate.SessionIdle.Milliseconds(); req.GetActive() && expires < r.Caller.MaxExpires && next >= expires+sessionStep.Milliseconds() {
			call.Unrecorded, expires = false, min(next, r.Caller.MaxExpires)
			call.Body = func(r *gate.Round) (fsm.Body, error) { return renewal(r, expires) }
		}
		return nil
	}
	a, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	out := callerOut(a)
	out.ExpiresUnix = expires / 1000
	return out, nil
}
