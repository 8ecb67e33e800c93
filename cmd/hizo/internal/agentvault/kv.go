package agentvault

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/vaultapi/kv"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// kv serves the reads of Vault's key/value secrets engine.
func (v *Handler) kv(ctx context.Context, req wire.Request) (resp *wire.Response, err error) {
	vault, kind, path, err := req.KV()
	if err == nil {
		err = req.CheckUnambiguous(ctx, v.isSecret, v.isFolder)
	}
	if err == nil {
		resp, err = v.routeKV(ctx, req, kind, name.Resource{Vault: vault, Path: path})
	}
	hidden := v.DeniedAsMissing && client.IsReason(err, hizov1.ReasonPermissionDenied)
	missingV1 := kind == wire.KindV1 && wire.IsNotFound(vaultError(err))
	if !hidden && !missingV1 {
		return resp, err
	}
	// Return 404 only if the agent's identity can read other secrets in this vault. Otherwise deny
	// the request: the path may be meant for a Vault secrets engine that Hizo does not have, such
	// as database/creds/ROLE.
	switch first, failed := v.nextInjectable(ctx, vault+"/"); {
	case failed != nil:
		return nil, failed
	case first.GetVault() != vault:
		return nil, wire.Denied("this identity has no secret in a vault named " + vault +
			", and Hizo has no secrets engine other than KV: grant a secret with `hizo pipeline env set`")
	case hidden:
		v.logOnce(slog.LevelInfo, "reported a denied read as missing (vault_api.denied_as_missing)", err)
	}
	if kind == wire.KindV1 {
		return nil, req.Missing()
	}
	return nil, wire.NotFound()
}

func (v *Handler) routeKV(
	ctx context.Context, req wire.Request, kind string, secret name.Resource,
) (*wire.Response, error) {
	switch req.Verb + " " + kind {
	case "GET config":
		found, err := v.isSecret(ctx, secret.Vault, "config")
		if found {
			return nil, wire.AmbiguousConfig(secret.Vault)
		}
		return &wire.Response{Data: wire.Config()}, err
	case "GET data", "GET " + wire.KindV1:
		return v.read(ctx, req, kind, secret)
	case "GET metadata":
		known, err := v.describe(ctx, secret.Vault, secret.Path)
		if v.ForwardWrites && client.IsReason(err, hizov1.ReasonPermissionDenied) {
			// Fall back to the Versions RPC. An identity with the Writer role can list a secret's
			// versions even without the "inject" permission to read it.
			known = &hizov1.InjectResponse_Whole{}
			known.Versions, err = v.secrets().Versions(ctx,
				&hizov1.VersionsRequest{Vault: secret.Vault, Path: secret.Path, WithMetadata: true})
		}
		if err != nil {
			return nil, err
		}
		return wire.Metadata(known.GetVersions())
	case "LIST metadata", "LIST " + wire.KindV1:
		return v.list(ctx, secret.Vault, secret.Path)
	}
	return nil, wire.WrongVerb()
}

func (v *Handler) read(
	ctx context.Context, req wire.Request, kind string, secret name.Resource,
) (*wire.Response, error) {
	number, err := req.Version()
	if err != nil {
		return nil, err
	}
	got, err := inject.FetchWhole(ctx, v.secrets(), inject.WholeRequest{
		Execution: v.Execution, Secret: secret, Version: number,
	})
	isGone := client.IsReason(err, hizov1.ReasonDeleted) || client.IsReason(err, hizov1.ReasonDestroyed)
	if isGone && kind != wire.KindV1 {
		// Ignore the error. Without the version metadata, the client gets a plain 404.
		known, _ := v.describe(ctx, secret.Vault, secret.Path)
		if gone := wire.Gone(known.GetVersions(), number); gone != nil {
			return gone, nil
		}
	}
	if err != nil {
		return nil, err
	}
	a, err := wire.Secret(kind, got)
	if err == nil {
		a.LeaseDuration = int64(v.Refresh / time.Second)
	}
	return a, err
}

func (v *Handler) describe(ctx context.Context, vault, path string) (*hizov1.InjectResponse_Whole, error) {
	got, err := v.secrets().Inject(ctx, &hizov1.InjectRequest{
		Whole: &hizov1.InjectRequest_Whole{Vault: vault, Path: path, Describe: true},
	})
	return got.GetWhole(), err
}

// list returns the contents of a folder in a vault. If the agent's pipeline includes secrets from
// this vault, list returns only those secrets. Otherwise it calls the List RPC, which requires the
// "list" permission. If ForwardWrites is set, list combines both sources, so that the result
// includes secrets that a client has written.
func (v *Handler) list(ctx context.Context, vault, folder string) (*wire.Response, error) {
	granted, err := v.describe(ctx, vault, "")
	if err != nil && !client.IsReason(err, hizov1.ReasonPermissionDenied) {
		return nil, err
	}
	paths := granted.GetPaths()
	if len(paths) == 0 || v.ForwardWrites {
		listed, err := kv.Children(ctx, v.secrets(), vault, folder)
		if err != nil && (len(paths) == 0 || !client.IsReason(err, hizov1.ReasonPermissionDenied)) {
			return nil, err
		}
		paths = append(paths, listed...)
	}
	return wire.Keys(folder, paths)
}

// mounts responds with the list of vaults in which the agent has the "inject" permission on at
// least one secret.
func (v *Handler) mounts(ctx context.Context, w http.ResponseWriter) error {
	mounts := wire.Object{}
	for after := ""; ; {
		next, err := v.nextInjectable(ctx, after)
		if err != nil {
			return err
		}
		if next == nil {
			wire.WriteWithLegacyFields(w, mounts)
			return nil
		}
		mounts[next.GetVault()+"/"] = wire.Mount(next.GetVault())
		after = next.GetVault() + "/" + string(utf8.MaxRune)
	}
}

// nextInjectable returns the first secret whose name sorts after `after` (VAULT/PATH) and on which
// the agent has the "inject" permission. It returns nil if there is none.
func (v *Handler) nextInjectable(ctx context.Context, after string) (*hizov1.ListInjectableResponse_Secret, error) {
	page, err := v.secrets().ListInjectable(ctx, &hizov1.ListInjectableRequest{After: after, Limit: 1})
	if len(page.GetSecrets()) == 0 {
		return nil, err
	}
	return page.GetSecrets()[0], nil
}

// isSecret reports whether a secret exists and the agent has the "inject" permission on it. Unlike
// an attempt to read the secret, this check never adds a denial to the audit log. The path must be
// valid.
func (v *Handler) isSecret(ctx context.Context, vault, path string) (bool, error) {
	// nextInjectable searches strictly after a position, so build a position just before the path.
	// No valid path sorts between the two.
	last, size := utf8.DecodeLastRuneInString(path)
	next, err := v.nextInjectable(ctx, vault+"/"+path[:len(path)-size]+string(last-1)+string(utf8.MaxRune))
	return next.GetVault() == vault && next.GetPath() == path, err
}

// isFolder reports whether the folder contains a secret on which the agent has the "inject"
// permission.
func (v *Handler) isFolder(ctx context.Context, vault, path string) (bool, error) {
	next, err := v.nextInjectable(ctx, vault+"/"+path+"/")
	return next.GetVault() == vault && strings.HasPrefix(next.GetPath(), path+"/"), err
}
