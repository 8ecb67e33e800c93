package rotation

import (
	"context"
	"slices"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// DryRun checks a rotation without changing the secret or the target server. It sends credentials,
// so it requires the same permission as a real rotation (rotation.run).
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
			found, err := s.probe(ctx, res, r)
			if err == nil {
				err = s.recordDryRun(ctx, &r, found)
			}
			return reportToProto(found), err
		})
}

// DryRunSettings checks settings without storing them. It sends credentials to servers of the
// caller's choice, so it is authorized, validated and audited like Set.
func (s *Service) DryRunSettings(
	ctx context.Context, req *hizov1.SetRotationRequest,
) (*hizov1.DryRunRotationResponse, error) {
	var r fsm.Rotation
	call, err := s.settingsCall(ctx, req, "dry run: nothing is stored", func(set *fsm.RotationSet) fsm.Body {
		r = set.Rotation
		return nil
	})
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.DryRunRotationResponse, error) {
		// The vault may have been created during the call, after the audit record had left out its name.
		res, err := s.gate.AuditCreated(ctx, res, call)
		if err != nil {
			return nil, err
		}
		if stored, ok := res.Store.Rotation(r.Vault, r.Path); ok {
			r.Number, r.Attempt = stored.Number, stored.Attempt // for the warning about a rotation in progress
		}
		found, err := s.probe(ctx, res, r)
		return reportToProto(found), err
	})
}

// probe runs the dry run of an authorized call, within the limits for calls to other servers.
func (s *Service) probe(ctx context.Context, res *gate.Result, r fsm.Rotation) (target.Report, error) {
	if err := request.WaitForServer(ctx, res.Account); err != nil {
		return target.Report{}, err
	}
	slot, err := s.probes.Acquire(ctx, res.Account, 1)
	if err != nil {
		return target.Report{}, err
	}
	defer slot.Release()
	return s.engine.DryRun(ctx, s.node, r)
}

func reportToProto(found target.Report) *hizov1.DryRunRotationResponse {
	out := &hizov1.DryRunRotationResponse{GapMillis: (found.Gap + time.Millisecond - 1).Milliseconds()}
	for _, f := range found.Findings {
		finding := &hizov1.RotationFinding{Result: string(f.Result), Text: f.Text}
		finding.Title, finding.Detail, finding.Fix = f.Explain()
		out.Findings = append(out.Findings, finding)
	}
	return out
}

// recordDryRun stores the first failure of a dry run, or clears the stored failure if the dry run
// passed. The failure is replicated, so `hizo status` and `hizo rotation list` still show it after
// a leader change.
func (s *Service) recordDryRun(ctx context.Context, r *fsm.Rotation, found target.Report) error {
	body := &fsm.RotationTested{Vault: r.Vault, Path: r.Path, MAC: r.MAC}
	if i := slices.IndexFunc(found.Findings, func(f target.Finding) bool { return f.Result == target.Failed }); i >= 0 {
		body.Failure = found.Findings[i].Text
	}
	if body.Failure == "" && r.DryRunFailure == "" {
		return nil
	}
	result, err := cluster.NewTerm(s.node, 0, time.Now).Propose(ctx, body)
	if result.Code == fsm.CodeSuperseded {
		return nil // the settings changed during the dry run
	}
	return err
}
