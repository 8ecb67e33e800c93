package vaultapi

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// capabilitiesOf maps Hizo's actions to Vault's capabilities, for each kind of path.
var capabilitiesOf = map[string]map[policy.Action][]string{
	"data": {policy.Reveal: {"read"}, policy.Put: {"create", "patch", "update"}, policy.Delete: {"delete"}},
	"metadata": {
		policy.Versions: {"read"}, policy.Put: {"create", "patch", "update"}, policy.Destroy: {"delete"},
		policy.List: {"list"},
	},
	"delete":    {policy.Delete: {"update"}},
	"undelete":  {policy.Undelete: {"update"}},
	"destroy":   {policy.Destroy: {"update"}},
	"config":    {policy.List: {"read", "update"}},
	wire.KindV1: {policy.Reveal: {"read"}, policy.List: {"list"}},
}

// permissions returns the caller's permissions, keyed by resource. Resources for which the caller
// has no permission are omitted.
func (h *handler) permissions(
	ctx context.Context, resources []string,
) (map[string]*hizov1.GetPermissionsResponse_Item, error) {
	resources = slices.Compact(slices.Sorted(slices.Values(resources)))
	out, err := h.policies.GetPermissions(ctx, &hizov1.GetPermissionsRequest{Resources: resources})
	permissions := map[string]*hizov1.GetPermissionsResponse_Item{}
	for i, item := range out.GetItems() {
		if len(item.GetActions()) > 0 || item.GetSomeSecret() {
			permissions[resources[i]] = item
		}
	}
	return permissions, err
}

// resourcesOf returns the vault, or the folder and the secret, that a KV API path names. It returns
// nothing for any other path.
func resourcesOf(apiPath string) (kind string, resources []string) {
	r := wire.Request{Verb: http.MethodGet, Path: strings.Trim(apiPath, "/")}
	vault, kind, path, err := r.KV()
	if err != nil { // only a list can name a whole vault
		r.Verb = wire.MethodList
		vault, kind, path, err = r.KV()
	}
	switch {
	case err != nil:
		return "", nil
	case path == "":
		return kind, []string{vault}
	case strings.HasSuffix(apiPath, "/"):
		return kind, []string{vault + "/" + path + "/"}
	}
	return kind, []string{vault + "/" + path + "/", vault + "/" + path}
}

// capabilities serves sys/capabilities-self.
func (h *handler) capabilities(ctx context.Context, w http.ResponseWriter, r wire.Request) error {
	body, err := r.Body()
	if err != nil {
		return err
	}
	var paths, asked []string
	given := body["paths"]
	if wire.IsNull(given) {
		given = body["path"] // Go clients send "path" instead of "paths"
	}
	if !wire.IsNull(given) && given[0] == '"' {
		paths = strings.Split(wire.Unquote(given), ",")
	} else if json.Unmarshal(given, &paths) != nil || len(paths) == 0 {
		return wire.Invalid(`missing paths: send a list such as {"paths":["ml/data/db"]}`)
	}
	for _, path := range paths {
		_, resources := resourcesOf(path)
		asked = append(asked, resources...)
	}
	permissions, err := h.permissions(ctx, asked)
	if err != nil {
		return err
	}
	data := wire.Object{}
	for _, path := range paths {
		var words []string
		kind, resources := resourcesOf(path)
		for _, resource := range resources {
			for _, action := range permissions[resource].GetActions() {
				words = append(words, capabilitiesOf[kind][policy.Action(action)]...)
			}
		}
		if slices.Sort(words); words == nil {
			words = []string{"deny"}
		}
		if data[path] = words; len(paths) == 1 {
			data["capabilities"] = words
		}
	}
	wire.WriteWithLegacyFields(w, data)
	return nil
}

// mayUse reports whether the caller has any permission on a vault or on one of its secrets. apiPath
// has the form VAULT, VAULT/PATH or VAULT/data/PATH.
func (h *handler) mayUse(ctx context.Context, apiPath string) (bool, error) {
	vault, path, _ := strings.Cut(apiPath, "/")
	_, resources := resourcesOf(apiPath)
	if _, err := name.Path(path); err == nil {
		resources = append(resources, apiPath)
	}
	permissions, err := h.permissions(ctx, append(resources, vault))
	return len(permissions) > 0, err
}
