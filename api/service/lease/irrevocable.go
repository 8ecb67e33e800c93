package lease

import (
	"context"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// ListFailed lists the irrevocable leases. A lease is irrevocable if its database user could not be
// dropped.
func (s *Service) ListFailed(
	ctx context.Context, req *hizov1.ListFailedLeasesRequest,
) (*hizov1.ListLeasesResponse, error) {
	return s.list(ctx, gate.OnSystem(policy.LeaseFailedList), req.GetAfter(), req.GetLimit(),
		func(res *gate.Result) (leaseList, error) {
			return request.IterateIndex(req.GetAfter(), res.Store.IrrevocableLeases), nil
		})
}

// RetryFailed retries the revocation of irrevocable leases.
func (s *Service) RetryFailed(
	ctx context.Context, req *hizov1.FailedLeasesRequest,
) (*hizov1.FailedLeasesResponse, error) {
	return s.changeIrrevocable(ctx, policy.LeaseFailedRetry, req, func(ids [][16]byte) fsm.Body {
		return &fsm.LeaseRetry{IDs: ids}
	})
}

// ClearFailed deletes irrevocable leases without dropping their database users.
func (s *Service) ClearFailed(
	ctx context.Context, req *hizov1.FailedLeasesRequest,
) (*hizov1.FailedLeasesResponse, error) {
	return s.changeIrrevocable(ctx, policy.LeaseFailedClear, req, func(ids [][16]byte) fsm.Body {
		return &fsm.LeaseForget{IDs: ids}
	})
}

// changeIrrevocable commits a command for the irrevocable leases that the request selects. The
// `body` function builds the command from their IDs.
func (s *Service) changeIrrevocable(
	ctx context.Context, action policy.Action, req *hizov1.FailedLeasesRequest, body func(ids [][16]byte) fsm.Body,
) (*hizov1.FailedLeasesResponse, error) {
	if req.GetAll() == (len(req.GetIds()) > 0) {
		return nil, apierror.Invalid("ids", "name failed leases by their ids, or all")
	}
	if len(req.GetIds()) > fsm.MaxLeaseBatch {
		return nil, apierror.Invalid("ids", "at most %d at a time", fsm.MaxLeaseBatch)
	}
	var named [][16]byte
	for _, text := range req.GetIds() {
		id, err := parseLeaseID(text)
		if err != nil {
			return nil, err
		}
		named = append(named, id)
	}
	out := &hizov1.FailedLeasesResponse{}
	var ids [][16]byte
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Prepare: func(a *gate.Attempt) error {
			// Check the cluster-wide permission before looking up any leases. A denial error names
			// its subject, so it could otherwise reveal a lease that the caller may not list.
			if ids, a.Subjects = nil, []gate.Subject{gate.OnSystem(action)}; !s.gate.Allows(a, a.Subjects[0]) {
				return nil
			}
			var leases []fsm.Lease
			if req.GetAll() {
				var next string
				leases, next = a.Store.IrrevocableLeases("", fsm.MaxLeaseBatch)
				out.More = next != ""
			}
			for _, id := range named {
				l, ok := a.Store.Lease(id)
				if !ok {
					l = fsm.Lease{ID: id} // no such lease, so the state machine will reject the command
				}
				leases = append(leases, l)
			}
			if len(leases) > 0 {
				a.Subjects = nil
			}
			for _, l := range leases {
				ids = append(ids, l.ID)
				t := gate.OnSystem(action)
				t.Name, t.Detail = "lease "+fsm.LeaseText(l.ID), "user "+l.Username+" at "+l.Server
				a.Subjects = append(a.Subjects, t)
			}
			return nil
		},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			if len(ids) == 0 {
				return nil, nil // no leases were selected
			}
			return body(ids), nil
		},
	})
	if err != nil {
		return nil, err
	}
	out.Leases = uint32(len(ids))
	return out, nil
}
