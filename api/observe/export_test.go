package observe

import (
	"context"

	"go.opentelemetry.io/otel/trace"
)

// IsResponsive runs the liveness check of /healthz.
func (s *Server) IsResponsive(ctx context.Context) bool { return s.isResponsive(ctx, s.node.Load()) }

// Recording reports whether the span in ctx is being recorded.
func Recording(ctx context.Context) bool { return trace.SpanFromContext(ctx).IsRecording() }
