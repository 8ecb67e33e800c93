package rotation

import (
	"context"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/target"
)

// DescribeTargets returns the kinds of target and their options, sorted by kind. The caller must be
// allowed to list the rotations of some vault.
func (s *Service) DescribeTargets(
	ctx context.Context, _ *hizov1.DescribeTargetsRequest,
) (*hizov1.DescribeTargetsResponse, error) {
	t := gate.OnVault(policy.RotationList, "")
	t.Detail = "kinds of target"
	if _, err := s.gate.Do(ctx, &gate.Call{Subjects: []gate.Subject{t}}); err != nil {
		return nil, err
	}
	out := &hizov1.DescribeTargetsResponse{}
	if s.engine == nil {
		return out, nil
	}
	all := s.engine.Describe()
	for _, kind := range slices.Sorted(maps.Keys(all)) {
		described := &hizov1.RotationTarget{Kind: kind, Title: all[kind].Title}
		for _, o := range all[kind].Options {
			described.Options = append(described.Options, optionToProto(o))
		}
		out.Targets = append(out.Targets, described)
	}
	return out, nil
}

func optionToProto(o target.OptionInfo) *hizov1.RotationTarget_Option {
	out := &hizov1.RotationTarget_Option{
		Name: o.Name, Label: o.Label, Help: o.Help, Type: string(o.Type), DefaultValue: o.Default, Example: o.Example,
		Required: o.Required, Advanced: o.Advanced, Mode: o.Mode,
	}
	for _, c := range o.Choices {
		out.Choices = append(out.Choices, &hizov1.RotationTarget_Choice{Value: c.Value, Label: c.Label, Help: c.Help})
	}
	return out
}
