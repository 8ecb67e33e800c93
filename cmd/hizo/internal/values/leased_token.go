package values

import (
	"context"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// holder makes the calls for one lease with the token that obtained it. That token can manage the
// lease even after it has expired, when the client may have no other token. Calls must not overlap.
type holder struct {
	hizov1.LeaseServiceClient
	cluster *client.Client
	token   string
	until   int64 // Unix time up to which the first token can renew the lease; 0: the server does not say
}

// held makes a call with the holder's token. If there is none or it was revoked, it uses the
// client's current token.
func held[Request, Response any](
	ctx context.Context, h *holder, req Request,
	call func(context.Context, Request, ...grpc.CallOption) (*Response, error),
) (*Response, error) {
	if h.token != "" {
		response, err := call(client.WithToken(ctx, h.token), req)
		if !client.IsReason(err, hizov1.ReasonUnauthenticated) {
			return response, err
		}
	}
	token, err := h.cluster.CurrentToken(ctx)
	if err != nil {
		return nil, err
	}
	h.token = token
	return call(client.WithToken(ctx, token), req)
}

func (h *holder) Issue(
	ctx context.Context, req *hizov1.IssueLeaseRequest, _ ...grpc.CallOption,
) (*hizov1.IssueLeaseResponse, error) {
	response, err := held(ctx, h, req, h.LeaseServiceClient.Issue)
	h.until = response.GetRenewableUnix()
	return response, err
}

func (h *holder) Renew(
	ctx context.Context, req *hizov1.RenewLeaseRequest, _ ...grpc.CallOption,
) (*hizov1.Lease, error) {
	return held(ctx, h, req, h.LeaseServiceClient.Renew)
}

func (h *holder) Revoke(
	ctx context.Context, req *hizov1.RevokeLeasesRequest, _ ...grpc.CallOption,
) (*hizov1.RevokeLeasesResponse, error) {
	return held(ctx, h, req, h.LeaseServiceClient.Revoke)
}
