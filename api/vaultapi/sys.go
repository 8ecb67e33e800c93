package vaultapi

import (
	"context"
	"maps"
	"net/http"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/transport"
)

// status describes the node that was asked. Clients send their token here too, and a token that has ended must not hide the answer.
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
	if localAddr(ctx).Network() == transport.PassedOn {
		s.Standby = true // only followers pass connections on
	}
	if addr := node.GetLeaderAddr(); addr != "" {
		s.Leader = "https://" + addr
	}
	wire.WriteStatus(w, r.Request, s)
	return nil
}

// sys answers which mount holds a path. It never says 404, which clients take for KV version 1.
func (h *handler) sys(ctx context.Context, r request) (*wire.Response, error) {
	vault, ok := r.Mount()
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
		return nil, wire.Denied("there is no such vault, or you have no right in it; " + forJobs)
	}
	return &wire.Response{Data: wire.Mount(vault)}, err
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
	writeTwice(w, mounts)
	return nil
}

// writeTwice sends data in the envelope and also beside it, where older clients look.
func writeTwice(w http.ResponseWriter, data wire.Object) {
	answer := maps.Clone(data)
	maps.Copy(answer, wire.Object{
		"request_id": uuid.NewString(), "lease_id": "", "renewable": false, "lease_duration": 0, "data": data, "wrap_info": nil, "warnings": nil, "auth": nil,
	})
	wire.WriteBare(w, http.StatusOK, answer)
}
