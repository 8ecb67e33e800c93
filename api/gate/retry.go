package gate

import (
	"context"

	"github.com/hizo/hizo/fsm"
)

// FirstAttempt lets a call recognize that it is a retry, even though its effect is not recorded in
// the Raft log. It stores a short, non-secret note under the call's request ID, and returns that
// note. If an earlier attempt has already stored a note under that ID, FirstAttempt returns the
// earlier note instead.
//
// If there is no request id or the commit fails, FirstAttempt returns the given note, as for a
// first attempt. The call therefore still works on a leader that can't commit.
func (res *Result) FirstAttempt(ctx context.Context, note string) string {
	id, err := requestID(ctx, res.Now)
	if err != nil {
		return note
	}
	// The PasskeyUse command is a no-op. It serves only to store the note under the request ID.
	cmd := fsm.Command{Principal: res.Caller.Name, Request: id, Fingerprint: []byte(note), Body: &fsm.PasskeyUse{}}
	if first, known := res.Store.RequestResult(cmd.Principal, id); known {
		return string(first.Fingerprint)
	}
	_, _ = res.gate.node.Propose(ctx, cmd)
	return note
}
