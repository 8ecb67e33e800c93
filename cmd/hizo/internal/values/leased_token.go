package values

import (
	"context"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// holder is the lease service client for a single lease. It keeps using the login token that
// obtained the lease. The cluster accepts that token for this lease even after the token has
// expired, so renewals work without a new login. A holder is not safe for concurrent use.
type holder struct {
	hizov1.LeaseServiceClient
	cluster *client.Client
	token   string
	until   int64 // Unix time until which the original token can renew the lease; 0 if unknown
}

// held makes an RPC with h.token. If h.token is empty or was revoked, the RPC uses the current
// token of h.cluster instead.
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
