package vaultapi

import (
	"context"
	"net/http"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/kv"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/transport"
)

// status serves the status of this node. It ignores the client's token, so that an expired token
// does not fail the request.
func (h *handler) status(ctx context.Context, w http.ResponseWriter, r wire.Request) error {
	ctx = metadata.AppendToOutgoingContext(ctx, hizov1.MetaAuthorization, "")
	ready := true
	if r.Path == "sys/health" { // check this first, because Status may block on a stalled node
		var err error
		if ready, err = h.isReady(ctx); err != nil {
			return err
		}
	}
	node, err := h.cluster.Status(ctx, &hizov1.StatusRequest{})
	if err != nil {
		return err
	}
	s := wire.Status{
		Initialized: node.GetInitialized(), Sealed: node.GetSealed() || node.GetSealFlag(),
		Standby: node.GetRole() != "leader", Unready: !ready,
		ClusterName: node.GetClusterName(), ClusterID: node.GetClusterId(),
		SharesNeeded: node.GetUnsealNeed(), SharesGiven: node.GetUnsealHave(),
	}
	if localAddr(ctx).Network() == transport.ForwardedNetwork {
		s.Standby = true // the client is connected to a follower, which forwards its requests to this node
	}
	if addr := node.GetLeaderAddr(); addr != "" {
		s.Leader = "https://" + addr
	}
	wire.WriteStatus(w, r, s)
	return nil
}

// isReady reports whether the gRPC health service considers this node ready. It returns an error if
// the node is stalled.
func (h *handler) isReady(ctx context.Context) (bool, error) {
	const serving = grpc_health_v1.HealthCheckResponse_SERVING
	out, err := h.health.Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: hizov1.HealthReady})
	if err != nil || out.GetStatus() == serving {
		return err == nil, err
	}
	out, err = h.health.Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: hizov1.HealthLive})
	if err == nil && out.GetStatus() != serving {
		err = wire.Errorf(http.StatusServiceUnavailable, "this node has stopped making progress: restart it")
	}
	return false, err
}

// mountLookup looks up which mount holds a path. It never returns 404, because clients
// would conclude that the mount is KV version 1.
func (h *handler) mountLookup(ctx context.Context, r wire.Request) (*wire.Response, error) {
	vault, _, _ := r.Mount()
	err := h.kv.FindVault(ctx, vault, "look for the vault")
	if status.Code(err) == codes.PermissionDenied {
		if may, failed := h.mayUse(ctx, strings.TrimPrefix(r.Path, wire.MountsPath)); may || failed != nil {
			err = failed
		}
	}
	switch status.Code(err) {
	case codes.NotFound, codes.PermissionDenied, codes.InvalidArgument:
		return nil, wire.Denied("vault not found, or you have no permission in it; " + kv.JobHint)
	}
	if err != nil {
		return nil, err
	}
	return r.MountLookup(ctx, h.kv.IsSecret, h.kv.IsFolder)
}

// mounts lists the vaults in which the caller has a role.
func (h *handler) mounts(ctx context.Context, w http.ResponseWriter, _ wire.Request) error {
	mounts := wire.Object{}
	for after := ""; ; {
		page, err := h.vaults.ListVaults(ctx, &hizov1.ListVaultsRequest{After: &after})
		if err != nil {
			return err
		}
		for _, vault := range page.GetVaults() {
			mounts[vault.GetName()+"/"] = wire.Mount(vault.GetName())
		}
		if after = page.GetNext(); after == "" {
			break
		}
	}
	wire.WriteWithLegacyFields(w, mounts)
	return nil
}
