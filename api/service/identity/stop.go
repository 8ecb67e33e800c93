package identity

import (
	"context"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Stop disables a principal and starts the requested secret rotations without a grace period. Both
// happen in a single Raft command, so the cluster completes the work even if the caller or the
// leader fails right afterward.
func (s *Service) Stop(ctx context.Context, req *hizov1.StopIdentityRequest) (*hizov1.Identity, error) {
	p, err := parsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	if err := s.limits.CheckText("reason", req.GetReason()); err != nil {
		return nil, err
	}
	if len(req.GetRotate()) > hizov1.MaxStopRotations {
		return nil, apierror.Invalid("rotate", "name at most %d secrets, and the others in a further request",
			hizov1.MaxStopRotations)
	}
	subjects := []gate.Subject{gate.OnIdentity(policy.UserDisable, p)}
	subjects[0].Detail = "disable"
	var rotate []fsm.RotationRun
	for _, secret := range req.GetRotate() {
		vault, path, _ := strings.Cut(secret, "/")
		// Require the permission to configure the rotation as well as to run it, because this
		// rotation skips the configured grace period.
		for _, action := range []policy.Action{policy.RotationRun, policy.RotationSet} {
			t, err := request.OnSecret(action, vault, path)
			if err != nil {
				return nil, err
			}
			t.Detail, t.About = "once without grace: "+p.String()+" was stopped", []string{p.String()}
			subjects = append(subjects, t)
		}
		rotate = append(rotate, fsm.RotationRun{Vault: vault, Path: path})
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Removes: true,
		Object: string(p.Kind) + " " + p.Name, Subjects: subjects, Reason: req.GetReason(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			disable, err := disableBody(a, p, true)
			if err != nil {
				return nil, err
			}
			if len(rotate) == 0 {
				return disable, nil
			}
			return &fsm.PrincipalStop{Disable: *disable, Rotate: rotate}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return identityToProto(res.Store, p), nil
}
