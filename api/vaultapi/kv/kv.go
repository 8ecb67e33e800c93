// Package kv translates the requests of Vault's key/value secrets engine into calls to
// SecretService. The server uses it for all such requests, and the agent for writes and lists.
package kv

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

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

// JobHint is appended to the error when a read is denied because the caller lacks the "reveal"
// permission.
const JobHint = "a job gets its values from `hizo agent`, which serves this API too, or from `hizo run`"

// readTries limits how often a read is attempted when the version is undeleted concurrently.
const readTries = 3

// Handler serves the paths of Vault's key/value secrets engine. It never forwards a request's token
// to Secrets.
type Handler struct {
	// Secrets is the client for the SecretService RPCs. Its errors must have a gRPC status with the
	// ErrorInfo detail.
	Secrets hizov1.SecretServiceClient
}

// Serve returns the response to a request, or an error for wire.ErrorOf. A nil response means 204.
func (h Handler) Serve(ctx context.Context, r wire.Request) (resp *wire.Response, err error) {
	vault, kind, path, err := r.KV()
	if err == nil {
		isSecret := h.IsSecret
		if r.Verb == http.MethodDelete || kind == "delete" || kind == "destroy" {
			isSecret = h.isSecretOrDenied
		}
		err = r.CheckUnambiguous(ctx, isSecret, h.IsFolder)
	}
	if err == nil {
		resp, err = h.route(ctx, target{r, vault, kind, path})
	}
	// Report a missing secret only if the vault exists. If it does not, the path may be meant for a
	// secrets engine that Hizo lacks, such as database/creds/ROLE.
	if wire.IsNotFound(err) || status.Code(err) == codes.NotFound {
		switch failed := h.FindVault(ctx, vault, "look for the vault"); status.Code(failed) {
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

// target is a request, with the parts of its path that wire.Request.KV returns.
type target struct {
	wire.Request
	vault, kind, path string
}

// routes maps a method and a kind of endpoint to the function that serves them.
var routes = map[string]func(Handler, context.Context, target) (*wire.Response, error){
	"GET data": Handler.read, "POST data": Handler.put, "PATCH data": Handler.patch,
	"DELETE data": Handler.deleteCurrent,
	"POST delete": Handler.changeVersions, "POST undelete": Handler.changeVersions,
	"POST destroy": Handler.changeVersions,
	"GET metadata": Handler.readMetadata, "LIST metadata": Handler.list, "DELETE metadata": Handler.purge,
	"POST metadata": Handler.putMetadata, "PATCH metadata": Handler.putMetadata,
	"GET config": Handler.readConfig, "POST config": Handler.configure,
	"GET " + wire.KindV1: Handler.read, "LIST " + wire.KindV1: Handler.list,
}

// Routes returns each method and kind of endpoint that Serve supports, such as "GET data".
func Routes() []string { return slices.Sorted(maps.Keys(routes)) }

func (h Handler) route(ctx context.Context, r target) (*wire.Response, error) {
	switch serve := routes[r.Verb+" "+r.kind]; {
	case serve != nil:
		return serve(h, ctx, r)
	case r.kind == wire.KindV1 && (r.Verb == http.MethodPost || r.Verb == http.MethodDelete):
		return nil, wire.Errorf(http.StatusMethodNotAllowed,
			"unsupported operation: Hizo has only the KV engine, and changes need its version 2, at VAULT/data/PATH")
	}
	return nil, wire.WrongVerb()
}

func (h Handler) deleteCurrent(ctx context.Context, r target) (*wire.Response, error) {
	_, err := wire.Mutate(ctx, h.Secrets.Delete, &hizov1.ChangeVersionsRequest{Vault: r.vault, Path: r.path})
	return nil, h.ignoreNotFound(ctx, r.vault, err)
}

func (h Handler) purge(ctx context.Context, r target) (*wire.Response, error) {
	_, err := wire.Mutate(ctx, h.Secrets.Purge, &hizov1.PurgeRequest{Vault: r.vault, Path: r.path})
	return nil, h.ignoreNotFound(ctx, r.vault, err)
}

func (h Handler) readMetadata(ctx context.Context, r target) (*wire.Response, error) {
	versions, err := h.versions(ctx, r.vault, r.path)
	if err != nil {
		return nil, err
	}
	return wire.Metadata(versions)
}

// bare404 converts NotFound to a 404 without a message, which is how Vault clients recognize a
// missing secret.
func bare404(err error) error {
	if status.Code(err) == codes.NotFound {
		return wire.NotFound()
	}
	return err
}

func (h Handler) read(ctx context.Context, r target) (*wire.Response, error) {
	number, err := r.Version()
	if err != nil {
		return nil, err
	}
	for range readTries {
		out, err := h.Secrets.Reveal(ctx, &hizov1.RevealRequest{
			Vault: r.vault, Path: r.path, Version: number, WithMetadata: true,
		})
		switch reason := wire.ReasonOf(err); {
		case err == nil:
			return wire.Secret(r.kind, out)
		case reason == hizov1.ReasonPermissionDenied:
			return nil, wire.Denied(wire.MessageOf(err) + "; " + JobHint)
		case reason != hizov1.ReasonDeleted && reason != hizov1.ReasonDestroyed:
			return nil, bare404(err)
		case r.kind == wire.KindV1:
			return nil, wire.NotFound()
		}
		versions, err := h.versions(ctx, r.vault, r.path)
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

// IsSecret reports whether a secret exists, and the caller is allowed to list its versions.
func (h Handler) IsSecret(ctx context.Context, vault, path string) (bool, error) {
	_, err := h.versions(ctx, vault, path)
	if wire.IsNotFound(err) || status.Code(err) == codes.PermissionDenied {
		return false, nil
	}
	return err == nil, err
}

// isSecretOrDenied is like IsSecret, but fails with status 403 if the caller is not allowed to
// check whether the secret exists. Delete requests use it, so that they never act on a path that
// might be ambiguous.
func (h Handler) isSecretOrDenied(ctx context.Context, vault, path string) (bool, error) {
	_, err := h.versions(ctx, vault, path)
	switch {
	case wire.IsNotFound(err):
		return false, nil
	case status.Code(err) == codes.PermissionDenied:
		return false, wire.Denied(wire.MessageOf(err) + "; to delete without this permission, use the mount " + vault +
			", as in `vault kv delete -mount=" + vault + " PATH`")
	}
	return err == nil, err
}

// IsFolder reports whether a folder contains at least one secret. It returns false if the caller is
// not allowed to list the vault.
func (h Handler) IsFolder(ctx context.Context, vault, path string) (bool, error) {
	if len(path) == name.MaxPath { // no longer path exists, and List would reject the prefix
		return false, nil
	}
	page, err := h.Secrets.List(ctx, &hizov1.ListSecretsRequest{
		Vault: vault, Prefix: path + "/", Limit: 1, Reason: "look for the folder",
	})
	if code := status.Code(err); code == codes.NotFound || code == codes.PermissionDenied {
		return false, nil
	}
	return len(page.GetItems()) > 0, err
}

func (h Handler) versions(ctx context.Context, vault, path string) (*hizov1.VersionsResponse, error) {
	out, err := h.Secrets.Versions(ctx, &hizov1.VersionsRequest{Vault: vault, Path: path, WithMetadata: true})
	return out, bare404(err)
}

func (h Handler) list(ctx context.Context, r target) (*wire.Response, error) {
	paths, err := Children(ctx, h.Secrets, r.vault, r.path)
	if err != nil {
		return nil, bare404(err)
	}
	return wire.Keys(r.path, paths)
}

// Children returns the full paths of the secrets in a folder, and of its subfolders with a trailing
// slash. The folder "" is the whole vault. Children returns the errors of the List RPC unchanged, and
// a *wire.Error for more than 100,000 paths or 2 MiB.
func Children(ctx context.Context, secrets hizov1.SecretServiceClient, vault, folder string) (paths []string, _ error) {
	prefix, after := strings.TrimPrefix(folder+"/", "/"), ""
	for size := 0; len(paths) <= maxKeys && size <= maxKeyBytes; {
		page, err := secrets.List(ctx, &hizov1.ListSecretsRequest{Vault: vault, Prefix: prefix, After: after})
		if err != nil {
			return nil, err
		}
		for _, item := range page.GetItems() {
			after = item.GetPath()
			path := prefix + strings.SplitAfterN(after[len(prefix):], "/", 2)[0]
			if len(paths) == 0 || paths[len(paths)-1] != path {
				paths, size = append(paths, path), size+len(path)
			}
		}
		if !page.GetMore() {
			return paths, nil
		}
		if last := paths[len(paths)-1]; last != after && len(last)+utf8.UTFMax <= name.MaxPath {
			// the page ended inside a subfolder, so start the next page after that subfolder
			after = last + string(utf8.MaxRune)
		}
	}
	return nil, wire.Invalid("the folder has more than %d names, or %d bytes of paths: `hizo secret list` shows them",
		maxKeys, maxKeyBytes)
}

func (h Handler) changeVersions(ctx context.Context, r target) (*wire.Response, error) {
	body, err := r.Body()
	if err != nil {
		return nil, err
	}
	var list []json.RawMessage
	if json.Unmarshal(body["versions"], &list) != nil || len(list) == 0 {
		return nil, wire.Invalid(`no version number provided: send a list such as {"versions":[1,2]}`)
	}
	req := &hizov1.ChangeVersionsRequest{Vault: r.vault, Path: r.path, Lenient: true, Versions: make([]uint32, len(list))}
	for i, value := range list {
		if req.Versions[i], err = wire.Number("a version", value); err != nil {
			return nil, err
		}
	}
	call := h.Secrets.Delete
	switch r.kind {
	case "undelete":
		call = h.Secrets.Undelete
	case "destroy":
		call = h.Secrets.Destroy
	}
	_, err = wire.Mutate(ctx, call, req)
	return nil, h.ignoreNotFound(ctx, r.vault, err)
}

// ignoreNotFound returns nil if err is a NotFound error for a secret. It still returns an error if
// the vault itself does not exist.
func (h Handler) ignoreNotFound(ctx context.Context, vault string, err error) error {
	if status.Code(err) != codes.NotFound {
		return err
	}
	if err := h.FindVault(ctx, vault, "look for the vault"); status.Code(err) != codes.PermissionDenied {
		return err
	}
	return nil
}

// FindVault returns nil if the vault exists and the caller is allowed to list it, and an error
// otherwise. The reason argument is stored in the audit record.
func (h Handler) FindVault(ctx context.Context, vault, reason string) error {
	_, err := h.Secrets.List(ctx, &hizov1.ListSecretsRequest{Vault: vault, Limit: 1, Reason: reason})
	return err
}
