package vaultapi

import (
	"context"
	"net/http"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/transport"
)

// status serves the status of this node. It ignores the client's token, so that an expired token
// does not fail the request.
func (h *handler) status(ctx context.Context, w http.ResponseWriter, r request) error {
	node, err := h.cluster.Status(metadata.AppendToOutgoingContext(ctx, hizov1.MetaAuthorization, ""),
		&hizov1.StatusRequest{})
	if err != nil {
		return err
	}
	s := wire.Status{
		Initialized: node.GetInitialized(), Sealed: node.GetSealed() || node.GetSealFlag(),
		Standby:     node.GetRole() != "leader",
		ClusterName: node.GetClusterName(), ClusterID: node.GetClusterId(),
		SharesNeeded: node.GetUnsealNeed(), SharesGiven: node.GetUnsealHave(),
	}
	if localAddr(ctx).Network() == transport.ForwardedNetwork {
		s.Standby = true // the client is connected to a follower, which forwards its requests to this node
	}
	if addr := node.GetLeaderAddr(); addr != "" {
		s.Leader = "https://" + addr
	}
	wire.WriteStatus(w, r.Request, s)
	return nil
}

// sys serves the endpoint that looks up which mount holds a path. It never returns 404, because
// clients would conclude that the mount is KV version 1.
func (h *handler) sys(ctx context.Context, r request) (*wire.Response, error) {
	vault, _, ok := r.Mount()
	if !ok || r.Verb != http.MethodGet {
		return nil, unsupported(r)
	}
	err := h.findVault(ctx, vault, "look for the vault")
	if status.Code(err) == codes.PermissionDenied {
		if may, failed := h.mayUse(ctx, strings.TrimPrefix(r.Path, wire.MountsPath)); may || failed != nil {
			err = failed
		}
	}
	switch status.Code(err) {
	case codes.NotFound, codes.PermissionDenied, codes.InvalidArgument:
		return nil, wire.Denied("vault not found, or you have no permission in it; " + jobHint)
	}
	if err != nil {
		return nil, err
	}
	return r.MountLookup(ctx, h.isSecret, h.isFolder)
}

// mounts lists the vaults.
func (h *handler) mounts(ctx context.Context, w http.ResponseWriter) error {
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
