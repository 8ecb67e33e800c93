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
	// Begin begins a span below that of ctx. If ctx has none, the span is below parent, a W3C
	// traceparent of the client. end is called once.
	Begin(ctx context.Context, name, parent string) (within context.Context, end func(code codes.Code))
}

// metaParent has the client's own span (W3C Trace Context, section 3.2).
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

// tracedKey marks the context of a call that has a span. Streams have none, because they last for
// as long as a client listens.
type tracedKey struct{}

// traced puts a span around a proposal: the wait in the queue, the commit, and Apply.
func (g *Gate) traced(ctx context.Context, propose func(ctx context.Context) (fsm.Result, error)) (fsm.Result, error) {
	if g.tracer == nil || ctx.Value(tracedKey{}) == nil {
		return propose(ctx)
	}
	ctx, end := g.tracer.Begin(ctx, "commit", "")
	result, err := propose(ctx)
	end(apierror.Code(err))
	return result, err
}
