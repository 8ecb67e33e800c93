package gate

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/fsm"
)

// Tracer traces calls on this node; package observe implements it. It receives method names and
// outcomes, but never principals or resources.
type Tracer interface {
	// Begin starts a span. If ctx already has a span, the new span is its child. Otherwise the new
	// span joins the trace given by `parent`, the client's W3C traceparent header. The caller must
	// call `end` exactly once.
	Begin(ctx context.Context, name, parent string) (within context.Context, end func(code codes.Code))
}

// metaParent is the header that carries the client's span (W3C Trace Context, section 3.2).
const metaParent = "traceparent"

func untraced(codes.Code) {}

// Trace begins the span of a call.
func (g *Gate) Trace(ctx context.Context, method string) (context.Context, func(codes.Code)) {
	if g.tracer == nil {
		return ctx, untraced
	}
	parent := ""
	if list := metadata.ValueFromIncomingContext(ctx, metaParent); len(list) == 1 && len(list[0]) <= 128 {
		parent = list[0]
	}
	return g.tracer.Begin(context.WithValue(ctx, tracedKey{}, true), method[1:], parent)
}

// tracedKey marks the context of a call that has a span. Streams are not traced, because they can
// stay open indefinitely.
type tracedKey struct{}

// traced runs the propose function in a span that covers queueing, committing and applying the Raft
// command.
func (g *Gate) traced(ctx context.Context, propose func(ctx context.Context) (fsm.Result, error)) (fsm.Result, error) {
	if g.tracer == nil || ctx.Value(tracedKey{}) == nil {
		return propose(ctx)
	}
	ctx, end := g.tracer.Begin(ctx, "commit", "")
	result, err := propose(ctx)
	end(apierror.Code(err))
	return result, err
}
