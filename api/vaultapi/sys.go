package vaultapi

import (
	"context"
	"maps"
	"net/http"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// status describes this node. Clients send their token here too, and a token that has ended must not hide the answer.
func (h *handler) status(ctx context.Context, w http.ResponseWriter, r request) error {
	node, err := h.cluster.Status(metadata.AppendToOutgoingContext(ctx, hizov1.MetaAuthorization, ""), &hizov1.StatusRequest{})
	if err != nil {
		return err
	}
	s := wire.Status{
		Initialised: node.GetInitialised(), Sealed: node.GetSealed() || node.GetSealFlag(), Standby: node.GetRole() != "leader",
		ClusterName: node.GetClusterName(), ClusterID: node.GetClusterId(),
		SharesNeeded: node.GetUnsealNeed(), SharesGiven: node.GetUnsealHave(),
	}
	if addr := node.GetLeaderAddr(); addr != "" {
		s.Leader = "https://" + addr
	}
	wire.WriteStatus(w, r.Request, s)
	return nil
}

// sys answers which mount holds a path. It never says 404, which clients take for KV version 1.
func (h *handler) sys(ctx context.Context, r request) (*wire.Answer, error) {
	vault, ok := r.Mount()
	if !ok || r.Verb != http.MethodGet {
		return nil, unsupported(r)
	}
	err := h.findVault(ctx, vault, "look for the vault")
	if path, ok := strings.CutPrefix(r.Path, wire.MountsPath+vault+"/"); ok && status.Code(err) == codes.PermissionDenied {
		_, err = h.secrets.Versions(ctx, &hizov1.VersionsRequest{Vault: vault, Path: path}) // a right to one secret is enough
	}
	switch status.Code(err) {
	case codes.NotFound, codes.PermissionDenied, codes.InvalidArgument:
		return nil, wire.Denied("there is no such vault, or you may not list it; " + forJobs)
	}
	return &wire.Answer{Data: wire.Mount(vault)}, err
}

// mounts lists the vaults, in data and also beside it, where older clients look.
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
	answer := wire.Object{
		"request_id": "", "lease_id": "", "renewable": false, "lease_duration": 0, "data": mounts, "wrap_info": nil, "warnings": nil, "auth": nil,
	}
	maps.Copy(answer, mounts)
	wire.WriteBare(w, http.StatusOK, answer)
	return nil
}
