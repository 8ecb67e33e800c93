// Package overview implements OverviewService, which reports what needs attention (overview.go),
// and searches the names of all objects that the caller may list (find.go).
package overview

import (
	"context"
	"log/slog"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
)

// Node is the part of *cluster.Node that the service uses.
type Node interface{ Status() cluster.Status }

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Logger *slog.Logger
	Node   Node
}

// Service implements hizov1.OverviewServiceServer.
type Service struct {
	hizov1.UnimplementedOverviewServiceServer
	gate *gate.Gate
	node Node
	log  *slog.Logger
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, log: c.Logger, node: c.Node}
}

// callerView gives access to the cluster's state, and checks what one caller is allowed to see.
type callerView struct {
	*gate.Attempt
	err error // set if a policy evaluation failed
}

func (s *callerView) mayDo(t gate.Subject) bool {
	allowed, err := s.Allows(t)
	if err != nil {
		s.err = err
	}
	return allowed
}

func (s *callerView) may(action policy.Action) bool { return s.mayDo(gate.OnSystem(action)) }

// readVisible audits one call, and builds its response from the parts of the state that the caller
// may see.
func readVisible[T any](ctx context.Context, g *gate.Gate, call *gate.Call, collect func(*callerView) T) (T, error) {
	return gate.Read(ctx, g, call, func(res *gate.Result) (out T, err error) {
		s := &callerView{}
		if s.Attempt, err = g.Recheck(ctx, res, call); err != nil {
			return out, err
		}
		out = collect(s)
		return out, s.err
	})
}
