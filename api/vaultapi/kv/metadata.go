package kv

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

func (h Handler) readConfig(ctx context.Context, r target) (*wire.Response, error) {
	if err := h.FindVault(ctx, r.vault, "read the configuration"); err != nil {
		return nil, err
	}
	found, err := h.IsSecret(ctx, r.vault, "config")
	if found {
		return nil, wire.AmbiguousConfig(r.vault)
	}
	return &wire.Response{Data: wire.Config()}, err
}

// configure handles a request to configure a KV mount. The settings cannot be changed, so it
// accepts only values that equal the current ones.
func (h Handler) configure(ctx context.Context, r target) (*wire.Response, error) {
	body, err := r.Body()
	if err != nil {
		return nil, err
	}
	if err := checkSettings(body); err != nil {
		return nil, err
	}
	return nil, h.FindVault(ctx, r.vault, "config: the settings stay as they are")
}

// putMetadata updates a secret's custom_metadata. A POST that contains custom_metadata replaces the
// stored entries. A PATCH merges its entries into them.
func (h Handler) putMetadata(ctx context.Context, r target) (*wire.Response, error) {
	body, err := r.Body()
	if err != nil {
		return nil, err
	}
	custom, err := body.Object("custom_metadata")
	if err != nil {
		return nil, err
	}
	patch := r.Verb == http.MethodPatch
	req := &hizov1.PutMetadataRequest{
		Vault: r.vault, Path: r.path, Custom: map[string]string{}, Replace: custom != nil, MustExist: patch,
	}
	if patch {
		if err := checkMergePatch(r.Request); err != nil {
			return nil, err
		}
		req.Replace = string(body["custom_metadata"]) == "null"
	}
	delete(body, "custom_metadata")
	if err := checkSettings(body); err != nil {
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(custom)) {
		switch value := custom[key]; {
		case patch && wire.IsNull(value):
			req.Unset = append(req.Unset, key)
		case value[0] == '"':
			req.Custom[key] = wire.Unquote(value)
		default:
			return nil, wire.Invalid("the values of custom_metadata must be strings")
		}
	}
	_, err = wire.Mutate(ctx, h.Secrets.PutMetadata, req)
	return nil, bare404(err)
}

// checkSettings rejects every setting that differs from wire.Config, because Hizo would neither
// apply it nor return it on the next read.
func checkSettings(settings wire.Body) error {
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		switch value := wire.Unquote(settings[key]); {
		case wire.IsNull(settings[key]):
		case key == "max_versions":
			if value != "0" {
				return wire.Invalid("max_versions must be 0: Hizo has one fixed limit for all secrets")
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
