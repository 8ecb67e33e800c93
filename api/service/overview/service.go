// Package overview implements OverviewService, which reports what needs attention (overview.go
// and checks.go), summarizes the vaults (summary.go), and searches the names of all objects that
// the caller may list (find.go and find_secrets.go).
package overview

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// Node is the part of *cluster.Node that the service uses.
type Node interface {
	Status() cluster.Status
	Store() *fsm.Store
}

// Backups is the part of *scheduler.Scheduler that the service uses.
type Backups interface{ LastFailure() *scheduler.Failure }

// Rotations is the part of *rotate.Engine that the service uses.
type Rotations interface {
	CheckQuota(store *fsm.Store, vault string) error
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Logger *slog.Logger
	Node   Node

	Sinks      *sink.Engine
	Backups    Backups   // nil if this node has no backup destination
	Rotations  Rotations // nil if secret rotation is disabled
	Federation *federation.Federation
	// ProbeSSO starts a test of the single sign-on provider.
	ProbeSSO func(gate.View) (issuer.Probe, error)
}

// Service implements hizov1.OverviewServiceServer.
type Service struct {
	hizov1.UnimplementedOverviewServiceServer
	gate    *gate.Gate
	cfg     Config
	denials *denials
}

// New returns the service. The caller must start its Run method.
func New(c Config) *Service {
	return &Service{gate: c.Gate, cfg: c, denials: newDenials()}
}

// callerView gives access to the cluster's state, and checks what one caller is allowed to see.
type callerView struct {
	*gate.Attempt
	only string // if set, the one vault that the caller has asked about
	err  error  // set if a policy evaluation failed
}

// covers reports whether the caller has asked about a vault.
func (s *callerView) covers(vault string) bool { return s.only == "" || s.only == vault }

// narrow removes the vaults that the caller has not asked about.
func (s *callerView) narrow(vaults gate.Vaults) gate.Vaults {
	if s.only == "" {
		return vaults
	}
	if vaults.Has(s.only) && s.Store.Index(fsm.ObjVault(s.only)) != 0 {
		return gate.Vaults{s.only}
	}
	return nil
}

func (s *callerView) mayDo(t gate.Subject) bool {
	allowed, err := s.Allows(t)
	if err != nil {
		s.err = err
	}
	return allowed
}

func (s *callerView) may(action policy.Action) bool { return s.mayDo(gate.OnSystem(action)) }

// vaults returns the vaults in which the caller may perform an action.
func (s *callerView) vaults(action policy.Action) gate.Vaults {
	vaults, err := s.Vaults(action)
	s.err = cmp.Or(s.err, err)
	return s.narrow(vaults)
}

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
