package client

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// followIdleTimeout is how long the stream of FollowRotation may be silent before it is reopened.
// The server sends a message every three seconds.
const followIdleTimeout = 8 * time.Second

// FollowRotation yields the state of a rotation, first immediately and then after each change. The
// same state may be yielded twice. If the leader changes or sends nothing for 8 seconds,
// FollowRotation opens a new stream, which adds an audit record.
//
// The sequence continues until the caller stops iterating or an error occurs. Errors are those of
// Client.NewStream: for example, ctx is done, or the reason is hizov1.ReasonNotFound or
// hizov1.ReasonPermissionDenied.
func (c *Client) FollowRotation(
	ctx context.Context, req *hizov1.RotationRequest,
) iter.Seq2[*hizov1.FollowRotationResponse, error] {
	return func(yield func(*hizov1.FollowRotationResponse, error) bool) {
		for c.followOnce(ctx, req, yield) {
		}
	}
}

// followOnce opens a stream and yields its messages until it ends. It reports whether the caller
// should open a new stream.
func (c *Client) followOnce(
	ctx context.Context, req *hizov1.RotationRequest, yield func(*hizov1.FollowRotationResponse, error) bool,
) bool {
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Rotations().Follow(attempt, req)
	begun := false
	for patience := c.workTimeout + time.Second; err == nil; patience = followIdleTimeout {
		var state *hizov1.FollowRotationResponse
		silent := time.AfterFunc(patience, cancel)
		state, err = stream.Recv()
		if silent.Stop(); err == nil {
			if begun = true; !yield(state, nil) {
				return false
			}
		}
	}
	if e, ok := errors.AsType[*Error](err); ok && begun && ctx.Err() == nil && classifyError(e) != final {
		return true
	}
	yield(nil, err)
	return false
}
