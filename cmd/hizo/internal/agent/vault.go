package agent

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// vaultAPI serves the read endpoints of HashiCorp Vault's HTTP API. It caches nothing and fetches
// every secret from the cluster, so each read is audited and a revocation takes effect on the next
// read. It discards all request bodies, so a client's login credentials are never forwarded.
type vaultAPI struct {
	*VaultConfig
	secrets   hizov1.SecretServiceClient
	execution string
}

// localToken is the placeholder token that every login returns. It grants no permission:
// VaultConfig.admit decides access.
const localToken = "hizo-agent"

func (v *vaultAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := cmp.Or(v.admit(r), dropBody(r)); err != nil {
		w.Header().Set("Connection", "close")
		wire.WriteError(w, err)
		return
	}
	req, err := wire.Parse(r)
	switch {
	case err != nil:
		wire.WriteError(w, err)
	case req.IsStatus():
		wire.WriteStatus(w, req, wire.Status{Initialized: true, ClusterName: "hizo-agent", ClusterID: "hizo-agent"})
	default:
		if a, err := v.respond(r, req); v.DeniedAsMissing && client.IsReason(err, hizov1.ReasonPermissionDenied) {
			wire.WriteError(w, wire.NotFound())
		} else if err != nil {
			wire.WriteError(w, vaultError(err))
		} else {
			wire.Write(w, a)
		}
	}
}

// maxDropped is the maximum number of body bytes that are read and discarded.
const maxDropped = 32 << 20

// dropBody reads and discards the request body, because many clients do not read the response until
// they have sent the whole body. The server's read timeout limits the wait.
func dropBody(r *http.Request) error {
	n, err := io.CopyN(io.Discard, r.Body, maxDropped)
	switch {
	case n > maxBody:
		return wire.Errorf(http.StatusRequestEntityTooLarge,
			"the request has more than %d bytes, and hizo agent only reads: send changes to the cluster", maxBody)
	case err != io.EOF:
		return wire.Invalid("the body is incomplete, or its chunks are malformed: send the request again")
	}
	return nil
}

func (v *vaultAPI) respond(r *http.Request, req wire.Request) (*wire.Response, error) {
	now, post := time.Now(), req.Verb == http.MethodPost
	token := wire.Token{
		Text: localToken, Principal: "workload/agent", Path: "auth/token/create", Issued: now.Unix(),
		Expires: now.Add(time.Hour).Unix(),
	}
	segments := strings.Split(req.Path, "/")
	// A path that begins with "auth/" is either a login or a key/value (KV) request to a Hizo vault
	// named "auth". Treat a POST as a login only if it is not a KV request.
	vault, kind, path, notKV := req.KV()
	if post && notKV != nil && segments[0] == "auth" && (slices.Contains(segments, "login") || req.Path == token.Path) {
		return token.Auth(now), nil
	}
	if given := wire.TokenOf(r); given != "" {
		token.Text = given
	}
	mount, asksMount := req.Mount()
	switch {
	case req.Path == "auth/token/lookup-self":
		return token.Lookup(now), nil
	case post && req.Path == "auth/token/renew-self":
		return token.Auth(now), nil
	case post && req.Path == "auth/token/revoke-self":
		return nil, nil
	case req.Verb != http.MethodGet && req.Verb != wire.MethodList:
		return nil, wire.Denied("hizo agent only reads: send changes to the cluster")
	case asksMount:
		if _, err := name.Vault(mount); err != nil {
			return nil, wire.Denied(err.Error())
		}
		// Mount information needs no permission check. Permissions are checked when the client goes
		// on to read a secret.
		return &wire.Response{Data: wire.Mount(mount)}, nil
	case notKV != nil:
		return nil, notKV
	}
	secret := name.Resource{Vault: vault, Path: path}
	switch req.Verb + " " + kind {
	case "GET config":
		return &wire.Response{Data: wire.Config()}, nil
	case "GET data":
		return v.read(r.Context(), req, secret)
	case "GET metadata":
		known, err := v.describe(r.Context(), vault, path)
		if err != nil {
			return nil, err
		}
		return wire.Metadata(known.GetVersions())
	case "LIST metadata":
		return v.list(r.Context(), vault, path)
	}
	return nil, wire.WrongVerb()
}

func (v *vaultAPI) read(ctx context.Context, req wire.Request, secret name.Resource) (*wire.Response, error) {
	number, err := req.Version()
	if err != nil {
		return nil, err
	}
	got, err := inject.FetchWhole(ctx, v.secrets, inject.WholeRequest{
		Execution: v.execution, Secret: secret, Version: number,
	})
	if client.IsReason(err, hizov1.ReasonDeleted) || client.IsReason(err, hizov1.ReasonDestroyed) {
		// Ignore the error. Without the version metadata, the client gets a plain 404.
		known, _ := v.describe(ctx, secret.Vault, secret.Path)
		if gone := wire.Gone(known.GetVersions(), number); gone != nil {
			return gone, nil
		}
	}
	if err != nil {
		return nil, err
	}
	version := wire.Version{
		Number: got.GetVersion(), Created: got.GetCreatedUnix(), Custom: got.GetMetadata().GetCustom(),
	}
	a, err := wire.Secret(version, got.GetFields(), got.GetJsonFields())
	if err == nil {
		a.LeaseDuration = int64(v.Refresh.or(time.Minute) / time.Second)
	}
	return a, err
}

func (v *vaultAPI) describe(ctx context.Context, vault, path string) (*hizov1.InjectResponse_Whole, error) {
	got, err := v.secrets.Inject(ctx, &hizov1.InjectRequest{
		Whole: &hizov1.InjectRequest_Whole{Vault: vault, Path: path, Describe: true},
	})
	return got.GetWhole(), err
}

// list returns the contents of a folder in a vault. If the agent's pipeline has secrets in the
// vault, only those secrets are returned. Otherwise the result comes from the List RPC, which
// requires the "list" permission.
func (v *vaultAPI) list(ctx context.Context, vault, folder string) (*wire.Response, error) {
	granted, err := v.describe(ctx, vault, "")
	if err != nil && !client.IsReason(err, hizov1.ReasonPermissionDenied) {
		return nil, err
	}
	paths := granted.GetPaths()
	for after, more := "", len(paths) == 0; more; {
		page, err := v.secrets.List(ctx, &hizov1.ListSecretsRequest{Vault: vault, Prefix: folder, After: after})
		if err != nil {
			return nil, err
		}
		for _, item := range page.GetItems() {
			paths, after = append(paths, item.GetPath()), item.GetPath()
		}
		more = page.GetMore()
	}
	return wire.Keys(folder, paths)
}

// vaultError maps a cluster error to an HTTP status. All requests are reads, so clients can safely
// retry.
func vaultError(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok {
		return err
	}
	switch e.Code {
	case codes.NotFound:
		return wire.NotFound()
	case codes.PermissionDenied:
		return wire.Denied(e.Message)
	case codes.Unauthenticated:
		return wire.Denied("the login of hizo agent is no longer valid: " + e.Message)
	case codes.InvalidArgument:
		return wire.Invalid("%s", e.Message)
	case codes.ResourceExhausted:
		return wire.Errorf(http.StatusTooManyRequests, "%s", e.Message)
	}
	return wire.Errorf(http.StatusServiceUnavailable, "%s", e.Message)
}
