package gate

import (
	"context"

	"github.com/hizo/hizo/fsm"
)

// FirstAttempt deduplicates a call whose effect is outside the Raft log. It stores a short,
// non-secret note under the call's request id, and returns the note of the first attempt with that
// id.
//
// If the note cannot be stored, because there is no request id or the commit fails, this attempt
// counts as the first. So the call still works on a degraded leader.
func (res *Result) FirstAttempt(ctx context.Context, note string) string {
	id, err := requestID(ctx, res.Now)
	if err != nil {
		return note
	}
	// This command has no effect other than consuming the request id.
	cmd := fsm.Command{Principal: res.Caller.Name, Request: id, Fingerprint: []byte(note), Body: &fsm.PasskeyUse{}}
	if first, known := res.Store.RequestResult(cmd.Principal, id); known {
		return string(first.Fingerprint)
	}
	_, _ = res.gate.node.Propose(ctx, cmd)
	return note
}
