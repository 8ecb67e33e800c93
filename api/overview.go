package api

import (
	"context"
	"log/slog"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
)

// overviewService answers questions across all other services.
type overviewService struct {
	hizov1.UnimplementedOverviewServiceServer
	gate *gate.Gate
	node Node
	log  *slog.Logger
}

// sight is the state, with what one caller may see of it.
type sight struct {
	*gate.Round
	err error // of a decision that could not be made
}

func (s *sight) mayDo(t gate.Subject) bool {
	allowed, err := s.Allows(t)
	if err != nil {
		s.err = err
	}
	return allowed
}

func (s *sight) may(action policy.Action) bool { return s.mayDo(gate.OnSystem(action)) }

// overview records one call, and collects its answer from the parts of the state that the caller may see.
func overview[T any](ctx context.Context, g *gate.Gate, call *gate.Call, collect func(*sight) T) (T, error) {
	return gate.Read(ctx, g, call, func(a *gate.Answer) (out T, err error) {
		s := &sight{}
		if s.Round, err = g.Recheck(ctx, a, call); err != nil {
			return out, err
		}
		out = collect(s)
		return out, s.err
	})
}
