package gate

import (
	"context"

	"github.com/hizo/hizo/fsm"
)

// FirstAttempt is for a call whose effect lies outside of the log. It has the cluster remember a short, public note under the
// call's request id, and returns the note of the first attempt with that id.
//
// If the cluster can't remember, this attempt counts as the first: without a request id, or if the log takes
// no such entry. So the call still works on a leader that is in trouble.
func (res *Result) FirstAttempt(ctx context.Context, note string) string {
	id, err := requestID(ctx, res.Now)
	if err != nil {
		return note
	}
	// This command does nothing but spend a request id.
	cmd := fsm.Command{Principal: res.Caller.Name, Request: id, Fingerprint: []byte(note), Body: &fsm.PasskeyUse{}}
	if first, known := res.Store.RequestResult(cmd.Principal, id); known {
		return string(first.Fingerprint)
	}
	_, _ = res.gate.node.Propose(ctx, cmd)
	return note
}
