package vaultapi

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/fsm"
)

// configure handles a request to configure a KV mount. It validates and audits the settings, but
// does not apply them.
func (h *handler) configure(ctx context.Context, r request, vault string) error {
	body, err := r.body()
	if err != nil {
		return err
	}
	note, err := checkSettings(body)
	if err != nil {
		return err
	}
	return h.findVault(ctx, vault, "config: "+note)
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
	if req.Reason, err = checkSettings(body); err != nil {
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
	return err
}

// checkSettings rejects unsupported KV settings if ignoring them could lose or expose data. If
// max_versions is ignored, the returned note says so for the audit record.
func checkSettings(body object) (note string, err error) {
	var most uint32
	if value := body["max_versions"]; !isNull(value) {
		if most, err = number("max_versions", value); err != nil {
			return "", err
		}
	}
	switch after, err := body.seconds("delete_version_after"); {
	case err != nil:
		return "", err
	case after != 0:
		return "", wire.Invalid("delete_version_after must be 0: Hizo does not delete versions by their age")
	case !isNull(body["cas_required"]) && unquote(body["cas_required"]) != "false":
		return "", wire.Invalid("cas_required must be false: Hizo checks cas only where a write has it")
	case most > fsm.MaxVersions:
		return "", wire.Invalid("max_versions is at most %d: Hizo keeps so many versions of each secret",
			fsm.MaxVersions)
	case most == 0:
		return "the settings stay as they are", nil
	}
	return fmt.Sprintf("asked for max_versions %d; %d versions are kept as before", most, fsm.MaxVersions), nil
}
