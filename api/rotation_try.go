package api

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
)

// Try rehearses a rotation. That sends values to the server, so it takes the right to run the rotation.
func (s *rotationService) Try(ctx context.Context, req *hizov1.RotationRequest) (*hizov1.TryRotationResponse, error) {
	t, err := onSecret(policy.RotationRun, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	t.Detail = "try: a rehearsal without a change"
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}}, func(a *gate.Answer) (*hizov1.TryRotationResponse, error) {
		r, ok := a.Store.Rotation(req.GetVault(), req.GetPath())
		switch {
		case !ok:
			return nil, apierror.New(hizov1.ReasonNotFound)
		case s.engine == nil:
			return nil, errNoTargets()
		}
		found, err := s.engine.DryRun(ctx, s.node, r)
		out := &hizov1.TryRotationResponse{GapMillis: (found.Gap + time.Millisecond - 1).Milliseconds()}
		for _, f := range found.Findings {
			out.Findings = append(out.Findings, &hizov1.RotationFinding{Result: string(f.Result), Text: f.Text})
		}
		return out, err
	})
}
