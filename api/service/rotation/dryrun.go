package rotation

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
)

// DryRun checks a rotation without changing anything. It sends credentials to the target server, so
// it requires the same permission as a real rotation (rotation.run).
func (s *Service) DryRun(ctx context.Context, req *hizov1.RotationRequest) (*hizov1.DryRunRotationResponse, error) {
	t, err := request.OnSecret(policy.RotationRun, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	t.Detail = "dry run: nothing is changed"
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.DryRunRotationResponse, error) {
			r, ok := res.Store.Rotation(req.GetVault(), req.GetPath())
			switch {
			case !ok:
				return nil, apierror.New(hizov1.ReasonNotFound)
			case s.engine == nil:
				return nil, errNoTargets()
			}
			slot, err := s.probes.Acquire(ctx, res.Caller.Name, 1)
			if err != nil {
				return nil, err
			}
			defer slot.Release()
			found, err := s.engine.DryRun(ctx, s.node, r)
			out := &hizov1.DryRunRotationResponse{GapMillis: (found.Gap + time.Millisecond - 1).Milliseconds()}
			for _, f := range found.Findings {
				out.Findings = append(out.Findings, &hizov1.RotationFinding{Result: string(f.Result), Text: f.Text})
			}
			return out, err
		})
}
