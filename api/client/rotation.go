package client

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// followIdleTimeout is the idle timeout of a Follow stream. The server sends a message every three
// seconds.
const followIdleTimeout = 8 * time.Second

// FollowRotation yields the state of a rotation, at once and after each change. A state may repeat.
// If the leader changes or sends nothing for 8 seconds, it opens a new stream, which adds an audit
// record.
//
// Unless the caller stops early, the sequence ends with an error of Client.NewStream: for example,
// ctx is done, or the reason is hizov1.ReasonNotFound or hizov1.ReasonPermissionDenied.
func (c *Client) FollowRotation(
	ctx context.Context, req *hizov1.RotationRequest,
) iter.Seq2[*hizov1.FollowRotationResponse, error] {
	return func(yield func(*hizov1.FollowRotationResponse, error) bool) {
		for c.followOnce(ctx, req, yield) {
		}
	}
}

// followOnce reads one stream, and reports whether another one is needed.
func (c *Client) followOnce(
	ctx context.Context, req *hizov1.RotationRequest, yield func(*hizov1.FollowRotationResponse, error) bool,
) bool {
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Rotations().Follow(attempt, req)
	begun := false
	for patience := c.cfg.Timeout + time.Second; err == nil; patience = followIdleTimeout {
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
