package observe

import (
	"context"

	"go.opentelemetry.io/otel/trace"
)

// Recording reports whether the span in ctx is being recorded.
func Recording(ctx context.Context) bool { return trace.SpanFromContext(ctx).IsRecording() }
