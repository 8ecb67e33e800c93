package vaultsource

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// This file predicts how Hizo will serve the requests of Vault's clients after an import.

// Change describes an adjustment that HashiCorp Vault clients must make after the import into Hizo.
// What names the affected namespace, mount or secret, and How says what to do.
type Change struct{ What, How string }

// Changes is a list of changes without duplicates. The zero value is an empty list.
type Changes struct {
	List []Change
	seen map[Change]bool
}

// Add adds a change to the list if it is not already there.
func (c *Changes) Add(what, how string) {
	if c.seen == nil {
		c.seen = map[Change]bool{}
	}
	if change := (Change{what, how}); !c.seen[change] {
		c.List, c.seen[change] = append(c.List, change), true
	}
}

// AddSecret adds the adjustments that Vault clients need for the secret s. `to` is the secret's
// name in Hizo, and `version` is the version number that it gets there.
func (c *Changes) AddSecret(s Secret, to name.Resource, version uint32) {
	if kind, _ := resolve(to.String()); kind != wire.KindV1 && kind != "config" {
		c.Add(s.Mount, "if a path has a segment such as data or metadata, pass -mount="+to.Vault+" to `vault kv`")
	}
	if s.Version == 0 {
		c.Add(s.Mount, "KV version 1 serves only reads and lists: write with version 2; "+
			"templates and `vault kv` detect version 2, and find KEY at data.KEY; "+
			"a segment such as data in a path also selects version 2")
		if kind, other := resolve(to.String()); kind != wire.KindV1 {
			how := fmt.Sprintf("read it with KV version 2, at %s/data/%s", to.Vault, to.Path)
			if !strings.HasSuffix(other, "/") {
				how += "; a version 1 read can get " + other
			}
			c.Add(s.Path, how)
		}
		return
	}
	if s.Version != version {
		c.Add(s.Mount, "version numbers differ from those in Vault: remove or update pinned versions and cas values")
	}
	vault, folder, _ := strings.Cut(s.Mount, "/")
	if folder == "" || to.String() != s.Path {
		return
	}
	if kind, _ := resolve(strings.TrimSuffix(s.Mount, "/")); kind == wire.KindV1 || kind == "config" {
		c.Add(s.Mount, fmt.Sprintf("secrets keep their paths; for settings and in sys/mounts, the mount is %s", vault))
		// A path with the name of an endpoint is ambiguous in at least one kind of request.
		if kind, _ := resolve(s.Path); kind != wire.KindV1 {
			c.Add(s.Path, fmt.Sprintf("use the mount %s, and put %s before the path", vault, folder))
		}
		// The secret team/kv/data/x makes the API path of team/kv/x ambiguous.
		if endpoint, other := resolve(s.Path); endpoint != "" && strings.HasPrefix(s.Path, s.Mount+endpoint+"/") {
			c.Add(other, fmt.Sprintf("because of %s, use the mount %s, and put %s before the path",
				s.Path, vault, folder))
		}
	} else {
		c.Add(s.Mount, fmt.Sprintf("use the mount %s, and put %s before each path", vault, folder))
	}
}

// resolve returns what a Vault API read of apiPath would reach in Hizo: the kind of endpoint, and
// the secret as VAULT/PATH. The kind is empty if Hizo rejects the path.
func resolve(apiPath string) (kind, secret string) {
	vault, kind, path, _ := wire.Request{Verb: http.MethodGet, Path: apiPath}.KV()
	return kind, vault + "/" + path
}

// Collision returns an API path that means something else in Vault, but would reach `secret` in
// Hizo, or "" if there is none. The import must not store such a secret: Hizo has no mount table,
// so it cannot tell the two meanings apart. For example, a read of the KV version 1 secret
// legacy/data/app is also the version 2 read of legacy/app.
//
// Collision considers all mounts and secrets that the token can list, including those that are not
// imported.
func (c *Content) Collision(ctx context.Context, secret name.Resource) (string, error) {
	for _, apiPath := range wire.V2Paths(secret) {
		for _, m := range c.engines {
			path, inside := strings.CutPrefix(apiPath, m.path)
			rest, hasKind := wire.CutKind(path)
			switch {
			case m.path == apiPath+"/": // the CLI looks up this path for -mount
				return apiPath, nil
			case !inside:
			case hasKind && m.Options.Version == "2":
				if m.path+rest != secret.String() {
					return apiPath, nil
				}
			default: // version 1, or a template that omits the endpoint of version 2
				if found, err := c.exists(ctx, m, path); found || err != nil {
					return apiPath, err
				}
			}
		}
	}
	return "", nil
}

// exists reports whether Vault lists a secret in a mount. It lists each folder at most once, and
// starts at the top, so that it rarely asks for a folder that does not exist.
func (c *Content) exists(ctx context.Context, m mount, path string) (found bool, err error) {
	folder := ""
	for key := range strings.SplitAfterSeq(path, "/") {
		at := m.at("metadata", folder)
		keys, known := c.folders[at]
		if !known {
			if list, err := c.client.list(ctx, at); err == nil {
				keys = make(map[string]bool, len(list))
				for _, entry := range list {
					keys[entry] = true
				}
			} else if !errors.Is(err, errDenied) {
				return false, err
			}
			c.folders[at] = keys
		}
		if found = keys[key]; !found && keys != nil {
			break
		}
		folder += key
	}
	return found, nil
}
