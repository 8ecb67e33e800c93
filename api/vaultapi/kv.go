package vaultapi

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// Size limits for listing one folder. Vault's API has no pagination, so the whole list must fit in
// one response.
const (
	maxKeys     = 100_000
	maxKeyBytes = 2 << 20 // total length of the keys' full paths; same as the gRPC response size limit
)

// jobHint is appended to the error when a read is denied because the caller lacks the "reveal"
// permission.
const jobHint = "a job gets its values from `hizo agent`, which serves this API too, or from `hizo run`"

// kv serves the paths of Vault's key/value secrets engine.
func (h *handler) kv(ctx context.Context, r request) (resp *wire.Response, err error) {
	vault, kind, path, err := r.KV()
	if err == nil {
		isSecret := h.isSecret
		if r.Verb == http.MethodDelete || kind == "delete" || kind == "destroy" {
			isSecret = h.isSecretOrDenied
		}
		err = r.CheckUnambiguous(ctx, isSecret, h.isFolder)
	}
	if err == nil {
		resp, err = h.routeKV(ctx, r, vault, kind, path)
	}
	// Report a missing secret only in a vault that exists. Any other path may belong to a secrets
	// engine that Hizo does not have, such as database/creds/ROLE.
	if wire.IsNotFound(err) || status.Code(err) == codes.NotFound {
		switch failed := h.findVault(ctx, vault, "look for the vault"); status.Code(failed) {
		case codes.OK, codes.PermissionDenied:
			if kind == wire.KindV1 {
				err = r.Missing()
			}
		case codes.NotFound:
			err = wire.Invalid("no vault is named %s, and Hizo has no secrets engine other than KV: see `hizo vault list`", vault)
		default:
			err = failed
		}
	}
	return resp, err
}

func (h *handler) routeKV(ctx context.Context, r request, vault, kind, path string) (*wire.Response, error) {
	switch r.Verb + " " + kind {
	case "GET data", "GET " + wire.KindV1:
		return h.read(ctx, r, vault, kind, path)
	case "POST data":
		return h.put(ctx, r, vault, path)
	case "PATCH data":
		return h.patch(ctx, r, vault, path)
	case "DELETE data":
		_, err := mutate(ctx, h.secrets.Delete, &hizov1.ChangeVersionsRequest{Vault: vault, Path: path})
		return nil, h.ignoreNotFound(ctx, vault, err)
	case "POST delete":
		return nil, h.changeVersions(ctx, r, vault, path, h.secrets.Delete)
	case "POST undelete":
		return nil, h.changeVersions(ctx, r, vault, path, h.secrets.Undelete)
	case "POST destroy":
		return nil, h.changeVersions(ctx, r, vault, path, h.secrets.Destroy)
	case "GET metadata":
		versions, err := h.versions(ctx, vault, path)
		if err != nil {
			return nil, err
		}
		return wire.Metadata(versions)
	case "LIST metadata", "LIST " + wire.KindV1:
		return h.list(ctx, vault, path)
	case "DELETE metadata":
		_, err := mutate(ctx, h.secrets.Purge, &hizov1.PurgeRequest{Vault: vault, Path: path})
		return nil, h.ignoreNotFound(ctx, vault, err)
	case "POST metadata", "PATCH metadata":
		return nil, h.putMetadata(ctx, r, vault, path)
	case "GET config":
		return h.readConfig(ctx, vault)
	case "POST config":
		return nil, h.configure(ctx, r, vault)
	case "POST " + wire.KindV1, "DELETE " + wire.KindV1:
		return nil, wire.Errorf(http.StatusMethodNotAllowed,
			"unsupported operation: Hizo has only the KV engine, and changes need its version 2, at VAULT/data/PATH")
	}
	return nil, wire.WrongVerb()
}

// bare404 converts NotFound to a 404 without a message, which is how Vault clients recognize a
// missing secret.
func bare404(err error) error {
	if status.Code(err) == codes.NotFound {
		return wire.NotFound()
	}
	return err
}

func (h *handler) read(ctx context.Context, r request, vault, kind, path string) (*wire.Response, error) {
	number, err := r.Version()
	if err != nil {
		return nil, err
	}
	for range maxRetries {
		out, err := h.secrets.Reveal(ctx, &hizov1.RevealRequest{
			Vault: vault, Path: path, Version: number, WithMetadata: true,
		})
		switch reason := reasonOf(err); {
		case err == nil:
			return wire.Secret(kind, out)
		case reason == hizov1.ReasonPermissionDenied:
			return nil, wire.Denied(messageOf(err) + "; " + jobHint)
		case reason != hizov1.ReasonDeleted && reason != hizov1.ReasonDestroyed:
			return nil, bare404(err)
		case kind == wire.KindV1:
			return nil, wire.NotFound()
		}
		versions, err := h.versions(ctx, vault, path)
		if err != nil {
			return nil, err
		}
		if gone := wire.Gone(versions, number); gone != nil {
			return gone, nil
		}
		// The secret changed between the two calls above, and the version is no longer deleted or
		// destroyed. Read it again.
	}
	return nil, wire.Errorf(http.StatusTooManyRequests, "the secret kept changing: try again")
}

// isSecret reports whether a secret exists, and the caller is allowed to list its versions.
func (h *handler) isSecret(ctx context.Context, vault, path string) (bool, error) {
	_, err := h.versions(ctx, vault, path)
	if wire.IsNotFound(err) || status.Code(err) == codes.PermissionDenied {
		return false, nil
	}
	return err == nil, err
}

// isSecretOrDenied is like isSecret, but fails with status 403 if the caller is not allowed to find
// out. Deletions use it, so that they never go ahead on a path that might be ambiguous.
func (h *handler) isSecretOrDenied(ctx context.Context, vault, path string) (bool, error) {
	_, err := h.versions(ctx, vault, path)
	switch {
	case wire.IsNotFound(err):
		return false, nil
	case status.Code(err) == codes.PermissionDenied:
		return false, wire.Denied(messageOf(err) + "; to delete without this permission, use the mount " + vault +
			", as in `vault kv delete -mount=" + vault + " PATH`")
	}
	return err == nil, err
}

// isFolder reports whether a folder has a secret, and the caller is allowed to list the vault.
func (h *handler) isFolder(ctx context.Context, vault, path string) (bool, error) {
	if len(path) == name.MaxPath { // no longer path exists, and List would reject the prefix
		return false, nil
	}
	page, err := h.secrets.List(ctx, &hizov1.ListSecretsRequest{
		Vault: vault, Prefix: path + "/", Limit: 1, Reason: "look for the folder",
	})
	if code := status.Code(err); code == codes.NotFound || code == codes.PermissionDenied {
		return false, nil
	}
	return len(page.GetItems()) > 0, err
}

func (h *handler) versions(ctx context.Context, vault, path string) (*hizov1.VersionsResponse, error) {
	out, err := h.secrets.Versions(ctx, &hizov1.VersionsRequest{Vault: vault, Path: path, WithMetadata: true})
	return out, bare404(err)
}

func (h *handler) list(ctx context.Context, vault, folder string) (*wire.Response, error) {
	prefix, after := strings.TrimPrefix(folder+"/", "/"), ""
	var paths []string // paths of secrets, and of folders with a trailing slash
	for size := 0; len(paths) <= maxKeys && size <= maxKeyBytes; {
		page, err := h.secrets.List(ctx, &hizov1.ListSecretsRequest{Vault: vault, Prefix: prefix, After: after})
		if err != nil {
			return nil, bare404(err)
		}
		for _, item := range page.GetItems() {
			after = item.GetPath()
			path := prefix + strings.SplitAfterN(after[len(prefix):], "/", 2)[0]
			if len(paths) == 0 || paths[len(paths)-1] != path {
				paths, size = append(paths, path), size+len(path)
			}
		}
		if !page.GetMore() {
			return wire.Keys(folder, paths)
		}
		if last := paths[len(paths)-1]; last != after && len(last)+utf8.UTFMax <= name.MaxPath {
			// the page ended inside a subfolder, so start the next page after that subfolder
			after = last + string(utf8.MaxRune)
		}
	}
	return nil, wire.Invalid("the folder has more than %d names, or %d bytes of paths: `hizo secret list` shows them",
		maxKeys, maxKeyBytes)
}

type versionsCall = func(
	context.Context, *hizov1.ChangeVersionsRequest, ...grpc.CallOption,
) (*hizov1.ChangeVersionsResponse, error)

func (h *handler) changeVersions(ctx context.Context, r request, vault, path string, call versionsCall) error {
	body, err := r.body()
	if err != nil {
		return err
	}
	var list []json.RawMessage
	if json.Unmarshal(body["versions"], &list) != nil || len(list) == 0 {
		return wire.Invalid(`no version number provided: send a list such as {"versions":[1,2]}`)
	}
	req := &hizov1.ChangeVersionsRequest{Vault: vault, Path: path, Lenient: true, Versions: make([]uint32, len(list))}
	for i, value := range list {
		if req.Versions[i], err = number("a version", value); err != nil {
			return err
		}
	}
	_, err = mutate(ctx, call, req)
	return h.ignoreNotFound(ctx, vault, err)
}

// ignoreNotFound returns nil if err is a NotFound error for a secret. It still returns an error if
// the vault itself does not exist.
func (h *handler) ignoreNotFound(ctx context.Context, vault string, err error) error {
	if status.Code(err) != codes.NotFound {
		return err
	}
	if err := h.findVault(ctx, vault, "look for the vault"); status.Code(err) != codes.PermissionDenied {
		return err
	}
	return nil
}

// findVault returns an error unless the vault exists and the caller is allowed to list it. The
// reason argument is stored in the audit record.
func (h *handler) findVault(ctx context.Context, vault, reason string) error {
	_, err := h.secrets.List(ctx, &hizov1.ListSecretsRequest{Vault: vault, Limit: 1, Reason: reason})
	return err
}
