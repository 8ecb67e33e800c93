package values

import (
	"context"

	"github.com/hizo/hizo/transport/limit"
)

// Serialized is a Source that can be closed while another goroutine calls its Uses method.
type Serialized struct {
	Source
	mu limit.Mutex
}

// Uses implements Source.
func (s *Serialized) Uses(ctx context.Context, versions map[string]uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.Source.Uses(ctx, versions)
}

// Close implements Source. Cancel the context of the Uses calls first.
func (s *Serialized) Close(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Source.Close(ctx)
}
