package vault

import (
	"context"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// AddShare lets the jobs of another vault use one secret, lease role or upstream of a vault, or the
// whole vault.
func (s *Service) AddShare(ctx context.Context, req *hizov1.ShareRequest) (*hizov1.Share, error) {
	res, err := s.changeShare(ctx, policy.ShareAdd, req, func(a *gate.Attempt, n fsm.ShareName) (_ fsm.Body, err error) {
		if err := checkShare(a, n); err != nil {
			return nil, err
		}
		if _, ok := a.Store.Share(n); ok && !a.IsRetry() {
			return nil, apierror.Newf(hizov1.ReasonExists, "%s is already shared with %s", grant.SharedResource(n), n.With)
		}
		share := fsm.Share{ShareName: n, By: a.Caller.Name}
		share.MAC, err = a.MAC(share)
		return &share, err
	})
	if err != nil {
		return nil, err
	}
	n, _ := grant.ParseShare(req.GetResource(), req.GetWith()) // changeShare has validated the request
	return shareToProto(fsm.Share{ShareName: n, By: res.Caller.Name, Created: res.Time}), nil
}

// checkShare returns an error if a share names a vault or object that does not exist. Such a name
// is probably a typo.
func checkShare(a *gate.Attempt, n fsm.ShareName) error {
	for _, vault := range []string{n.Vault, n.With} {
		if _, ok := a.Store.Vault(vault); !ok {
			return apierror.NotFound("vault %s not found: check its spelling", vault)
		}
	}
	object := map[string]string{
		fsm.ShareVault: fsm.ObjVault(n.Vault), fsm.ShareSecret: fsm.ObjSecret(n.Vault, n.Name),
		fsm.ShareLeaseRole: fsm.ObjLeaseRole(n.Vault, n.Name), fsm.ShareUpstream: fsm.ObjUpstream(n.Vault, n.Name),
	}[n.Kind]
	if a.Store.Index(object) == 0 {
		return apierror.NotFound("%s not found: check its spelling; a folder cannot be shared", grant.SharedResource(n))
	}
	return nil
}

// RemoveShare revokes a share.
func (s *Service) RemoveShare(ctx context.Context, req *hizov1.ShareRequest) (*hizov1.RemoveShareResponse, error) {
	_, err := s.changeShare(ctx, policy.ShareRemove, req, func(a *gate.Attempt, n fsm.ShareName) (fsm.Body, error) {
		// Reject removing the share of one object while the whole vault is shared. Success would
		// wrongly suggest that the other vault has lost its access.
		a.DependOn(fsm.ObjVaultGrants(n.Vault))
		if _, ok := a.Store.Share(fsm.ShareName{Vault: n.Vault, With: n.With, Kind: fsm.ShareVault}); ok && n.Kind != fsm.ShareVault {
			return nil, apierror.Conflict("all of %s is shared with %s: run `hizo vault share remove %[1]s --with %[2]s` first",
				n.Vault, n.With)
		}
		return &fsm.ShareRemove{ShareName: n}, nil
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.RemoveShareResponse{}, nil
}

func (s *Service) changeShare(
	ctx context.Context, action policy.Action, req *hizov1.ShareRequest,
	body func(*gate.Attempt, fsm.ShareName) (fsm.Body, error),
) (*gate.Result, error) {
	n, err := grant.ParseShare(req.GetResource(), req.GetWith())
	if err != nil {
		return nil, err
	}
	t := gate.OnVault(action, n.Vault)
	t.Detail = grant.SharedResource(n) + " with " + n.With
	t.About = []string{fsm.ObjVault(n.With)}
	return s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t}, Object: "share of " + t.Detail,
		Body: func(a *gate.Attempt) (fsm.Body, error) { return body(a, n) },
	})
}

// ListShares lists the shares that the caller's vaults give and receive.
func (s *Service) ListShares(ctx context.Context, req *hizov1.ListSharesRequest) (*hizov1.ListSharesResponse, error) {
	t, err := request.OnVaults(policy.ShareList, req.GetVault())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.ListSharesResponse, error) {
			vaults, err := res.Vaults(policy.ShareList, req.GetVault())
			var shares []fsm.Share
			for _, vault := range vaults {
				for _, share := range res.Store.SharesGiven(vault) {
					shares = append(shares, share)
				}
				for _, n := range res.Store.SharesReceived(vault) {
					if share, ok := res.Store.Share(n); ok {
						shares = append(shares, share)
					}
				}
			}
			sorted := request.SortedAfter(shares, req.GetAfter(), fsm.Share.Key) // also removes duplicates
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), sorted, shareToProto)
			return &hizov1.ListSharesResponse{Shares: items, Next: next}, err
		})
}

func shareToProto(s fsm.Share) *hizov1.Share {
	return &hizov1.Share{Resource: grant.SharedResource(s.ShareName), With: s.With, By: s.By, CreatedUnix: s.Created / 1000}
}
