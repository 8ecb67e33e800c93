package request

import (
	"context"
)

type watchStartedKey struct{}

// WithWatchStarted returns a context that carries a callback for NotifyWatchStarted.
func WithWatchStarted(ctx context.Context, started func()) context.Context {
	return context.WithValue(ctx, watchStartedKey{}, started)
}

// NotifyWatchStarted tells the HTTP handler of a watch that the caller's permissions and cursor
// were accepted. The handler can't wait for the first message instead, because a watch that resumes
// from a cursor sends none at the start. Over gRPC, NotifyWatchStarted does nothing.
func NotifyWatchStarted(ctx context.Context) {
	if started, ok := ctx.Value(watchStartedKey{}).(func()); ok {
		started()
	}
}
