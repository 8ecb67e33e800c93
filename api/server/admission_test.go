package server

import (
	"context"
	"sync"
	"testing"
)

func TestStreamWithoutValidTokenIsCanceledInTheSecondPass(t *testing.T) {
	var streams sync.Map
	open := func() context.Context {
		ctx, cancel := context.WithCancelCause(t.Context())
		streams.Store(&admission{cancel: cancel}, ctx)
		return ctx
	}
	valid, revoked := open(), open()
	owner := func(ctx context.Context) string { return map[context.Context]string{valid: "user/bob"}[ctx] }
	for pass, canceled := range []bool{false, true} {
		cancelUnauthenticated(&streams, owner)
		if valid.Err() != nil || (revoked.Err() != nil) != canceled {
			t.Errorf("after pass %d: the valid stream has error %v, and the revoked one %v", pass+1, valid.Err(),
				revoked.Err())
		}
	}
}
