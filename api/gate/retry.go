package gate

import (
	"context"

	"github.com/hizo/hizo/fsm"
)

// FirstAttempt lets a client's retry of a request learn what the original request saw. The first
// time that a request ID is used, FirstAttempt stores `note` under that ID. It returns the stored
// note, both then and on every retry. The note must be short and must not be secret.
//
// If the call has no request ID or the note cannot be committed, FirstAttempt returns `note`
// unchanged.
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
