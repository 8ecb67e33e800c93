package secret

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// ListInjectable lists the secrets that the caller may inject. The response, including its cursor,
// reveals nothing about other secrets.
func (s *Service) ListInjectable(
	ctx context.Context, req *hizov1.ListInjectableRequest,
) (*hizov1.ListInjectableResponse, error) {
	limit, err := s.limits.PageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	if len(req.GetAfter()) > fsm.MaxName {
		return nil, apierror.Invalid("after", "this is not the field \"next\" of an earlier page")
	}
	var in grant.Injectable
	call := &gate.Call{Self: policy.Watch, Detail: "list of injectable secrets", Prepare: in.Prepare}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.ListInjectableResponse, error) {
		a, err := s.gate.Recheck(ctx, res, call)
		if err != nil {
			return nil, err
		}
		out, room, last := &hizov1.ListInjectableResponse{}, s.limits.NewPage(limit), ""
		for vault, secret := range in.Candidates(ctx, a.Store, req.GetAfter()) {
			may, err := grant.MayInject(a, vault, secret.Path)
			if err != nil {
				return nil, err
			}
			if !may || secret.Current == 0 {
				continue
			}
			item := &hizov1.ListInjectableResponse_Secret{Vault: vault, Path: secret.Path, Version: secret.Current}
			if !room.Add(proto.Size(item)) {
				out.Next = last
				break
			}
			out.Secrets, last = append(out.Secrets, item), vault+"/"+secret.Path
		}
		return out, ctx.Err()
	})
}
