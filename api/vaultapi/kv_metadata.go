package vaultapi

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/fsm"
)

func (h *handler) readConfig(ctx context.Context, vault string) (*wire.Response, error) {
	if err := h.findVault(ctx, vault, "read the configuration"); err != nil {
		return nil, err
	}
	found, err := h.isSecret(ctx, vault, "config")
	if found {
		return nil, wire.AmbiguousConfig(vault)
	}
	return &wire.Response{Data: wire.Config()}, err
}

// configure handles a request to configure a KV mount. It accepts only the settings in effect.
func (h *handler) configure(ctx context.Context, r request, vault string) error {
	body, err := r.body()
	if err != nil {
		return err
	}
	if err := checkSettings(body); err != nil {
		return err
	}
	return h.findVault(ctx, vault, "config: the settings stay as they are")
}

// putMetadata updates a secret's custom_metadata. A POST that contains custom_metadata replaces the
// stored entries. A PATCH merges its entries into them.
func (h *handler) putMetadata(ctx context.Context, r request, vault, path string) error {
	body, err := r.body()
	if err != nil {
		return err
	}
	custom, err := body.object("custom_metadata")
	if err != nil {
		return err
	}
	patch := r.Verb == http.MethodPatch
	req := &hizov1.PutMetadataRequest{
		Vault: vault, Path: path, Custom: map[string]string{}, Replace: custom != nil, MustExist: patch,
	}
	if patch {
		if err := r.checkMergePatch(); err != nil {
			return err
		}
		req.Replace = string(body["custom_metadata"]) == "null"
	}
	delete(body, "custom_metadata")
	if err := checkSettings(body); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(custom)) {
		switch value := custom[key]; {
		case patch && isNull(value):
			req.Unset = append(req.Unset, key)
		case value[0] == '"':
			req.Custom[key] = unquote(value)
		default:
			return wire.Invalid("the values of custom_metadata must be strings")
		}
	}
	_, err = mutate(ctx, h.secrets.PutMetadata, req)
	return bare404(err)
}

// checkSettings rejects every setting that differs from wire.Config, because Hizo would neither
// apply it nor return it on the next read.
func checkSettings(settings object) error {
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		switch value := unquote(settings[key]); {
		case isNull(settings[key]):
		case key == "max_versions":
			if value != "0" {
				return wire.Invalid("max_versions must be 0: Hizo keeps %d versions of each secret", fsm.MaxVersions)
			}
		case key == "cas_required":
			if value != "false" {
				return wire.Invalid("cas_required must be false: Hizo checks cas only where a write has it")
			}
		case key == "delete_version_after":
			if d, err := time.ParseDuration(value); value != "" && (err != nil || d != 0) {
				return wire.Invalid("delete_version_after must be 0: Hizo does not delete versions by their age")
			}
		default: // do not quote the key, because the body may be a secret that was sent to the wrong path
			return wire.Invalid("the body has an unknown setting: Hizo knows max_versions, cas_required, " +
				"delete_version_after and a secret's custom_metadata")
		}
	}
	return nil
}
