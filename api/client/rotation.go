package client

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// followSilence is how long a stream of Follow may be silent. The server sends a message every three seconds.
const followSilence = 8 * time.Second

// FollowRotation yields the state of a rotation, now and after changes, until ctx ends. The same state may come again. If the leader
// changes or hangs, it opens a new stream, which leaves one more audit record. An error is the last thing that it yields.
func (c *Client) FollowRotation(ctx context.Context, req *hizov1.RotationRequest) iter.Seq2[*hizov1.FollowRotationResponse, error] {
	return func(yield func(*hizov1.FollowRotationResponse, error) bool) {
		for c.followOnce(ctx, req, yield) {
		}
	}
}

// followOnce reads one stream, and reports whether another one is needed.
func (c *Client) followOnce(ctx context.Context, req *hizov1.RotationRequest, yield func(*hizov1.FollowRotationResponse, error) bool) bool {
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Rotations().Follow(attempt, req)
	begun := false
	for patience := c.cfg.Timeout + time.Second; err == nil; patience = followSilence {
		var state *hizov1.FollowRotationResponse
		silent := time.AfterFunc(patience, cancel)
		state, err = stream.Recv()
		if silent.Stop(); err == nil {
			if begun = true; !yield(state, nil) {
				return false
			}
		}
	}
	if e, ok := errors.AsType[*Error](err); ok && begun && ctx.Err() == nil && judge(e) != final {
		return true
	}
	yield(nil, err)
	return false
}
