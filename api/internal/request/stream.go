package request

import (
	"context"
)

type watchStartedKey struct{}

// WithWatchStarted returns a context that carries a callback for NotifyWatchStarted.
func WithWatchStarted(ctx context.Context, started func()) context.Context {
	return context.WithValue(ctx, watchStartedKey{}, started)
}

// NotifyWatchStarted tells the HTTP handler that a watch request was accepted. The handler cannot
// wait for the first message instead, because a resumed watch sends no initial message. Over gRPC,
// NotifyWatchStarted does nothing.
func NotifyWatchStarted(ctx context.Context) {
	if started, ok := ctx.Value(watchStartedKey{}).(func()); ok {
		started()
	}
}
