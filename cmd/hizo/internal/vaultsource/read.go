package vaultsource

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/secretfile"
)

// Secret is the current version of a secret.
type Secret struct {
	secretfile.Secret
	Path    string    // MOUNT/PATH
	Mount   string    // MOUNT, with a trailing slash
	Version uint32    // version number; 0 for version 1 of the KV engine
	Created time.Time // creation time; zero for version 1 of the KV engine
}

// Omission describes an item that is not copied from Vault, with the reason or the next step.
type Omission struct{ What, Why string }

// Content is the result of Client.Read.
type Content struct {
	Namespace string // namespace that was read; empty for the root namespace
	Secrets   []Secret
	Omitted   []Omission

	client  *Client
	engines []mount                    // all KV mounts, including those that were not read
	folders map[string]map[string]bool // entries by the folder's API path; nil if listing is denied
}

type mount struct {
	Type    string
	Options struct{ Version string }
	path    string // mount path, with a trailing slash
}

// at returns the API path of a secret. KV version 2 inserts "data" or "metadata" after the mount.
func (m mount) at(kind, path string) string {
	if m.Options.Version == "2" {
		return m.path + kind + "/" + path
	}
	return m.path + path
}

type reading struct {
	*Client
	Content
}

// Read returns the secrets under a location of the form MOUNT[/PATH], including the secret at that
// location. An empty location selects all mounts that the token can see. In that case,
// Content.Omitted also lists the non-KV secrets engines, policies and auth methods, which cannot be
// copied.
func (c *Client) Read(ctx context.Context, below string) (*Content, error) {
	r := &reading{c, Content{Namespace: c.namespace, client: c, folders: map[string]map[string]bool{}}}
	mounts, err := c.mounts(ctx)
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(mounts.Secret)) {
		m := mounts.Secret[path]
		m.path = path
		isKV := m.Type == "kv" || m.Type == "generic"
		if isKV {
			r.engines = append(r.engines, m)
		}
		folder, inside := strings.CutPrefix(below+"/", path)
		if !inside {
			folder = ""
		}
		switch {
		case !inside && below != "" && !strings.HasPrefix(path, below+"/"):
		case isKV:
			if err = r.tree(ctx, m, folder); err == nil && m.Options.Version == "2" {
				err = r.settings(ctx, m)
			}
		case m.Type == "database":
			r.omit("engine "+path, "set its roles up as leases or rotations")
		case !slices.Contains([]string{
			"system", "identity", "cubbyhole", "agent_registry",
		}, strings.TrimPrefix(m.Type, "ns_")):
			r.omit("engine "+path, "Hizo has no counterpart of "+m.Type)
		}
		if err != nil {
			return nil, err
		}
	}
	if below == "" {
		if err := r.access(ctx, mounts.Auth); err != nil {
			return nil, err
		}
	}
	if len(r.Secrets)+len(r.Omitted) == 0 {
		return nil, fmt.Errorf("the token sees nothing in Vault at %q: name MOUNT or MOUNT/PATH as for `vault kv get`",
			below)
	}
	// Check that the token did not expire during the import. Vault reports an expired token as
	// "permission denied", so the remaining secrets would have been skipped without an error.
	_, err = c.mounts(ctx)
	return &r.Content, err
}

// mounts lists Vault's secrets engines and auth methods. Any valid token is allowed to make this
// request.
func (c *Client) mounts(ctx context.Context) (all struct{ Secret, Auth map[string]mount }, err error) {
	if err = c.get(ctx, "sys/internal/ui/mounts", "", &all); errors.Is(err, errDenied) || errors.Is(err, errMissing) {
		err = errors.New(
			"the server does not accept the token: check VAULT_ADDR and VAULT_NAMESPACE, and run `vault login`")
	}
	return all, err
}

func (r *reading) omit(what, why string) { r.Omitted = append(r.Omitted, Omission{what, why}) }

// tolerate handles errDenied and errMissing by adding the item to r.Omitted and returning nil. It
// returns other errors unchanged.
func (r *reading) tolerate(what string, err error) error {
	if errors.Is(err, errDenied) || errors.Is(err, errMissing) {
		r.omit(what, err.Error())
		return nil
	}
	return err
}

// settings adds a mount's settings to r.Omitted if they differ from Vault's defaults. It does
// nothing if the token is not allowed to read them.
func (r *reading) settings(ctx context.Context, m mount) error {
	var config struct {
		MaxVersions int    `json:"max_versions"`
		CASRequired bool   `json:"cas_required"`
		DeleteAfter string `json:"delete_version_after"`
	}
	err := r.get(ctx, m.path+"config", "", &config)
	if errors.Is(err, errDenied) || errors.Is(err, errMissing) {
		return nil
	}
	if config.MaxVersions != 0 || config.CASRequired || cmp.Or(config.DeleteAfter, "0s") != "0s" {
		r.omit("settings of "+m.path, "Hizo has no max_versions, cas_required or delete_version_after")
	}
	return err
}

// tree reads a folder, and the secret of the same name if there is one.
func (r *reading) tree(ctx context.Context, m mount, folder string) error {
	if path := strings.TrimSuffix(folder, "/"); path != "" {
		if err := r.secret(ctx, m, path); !errors.Is(err, errMissing) && r.tolerate(m.path+path, err) != nil {
			return err
		}
	}
	return r.folder(ctx, m, folder)
}

func (r *reading) folder(ctx context.Context, m mount, folder string) error {
	if strings.Count(folder, "/") > 2*name.MaxSegments {
		r.omit(m.path+folder, "its path has too many segments")
		return nil
	}
	keys, err := r.list(ctx, m.at("metadata", folder))
	if err != nil {
		return r.tolerate(m.path+folder, err)
	}
	for _, key := range keys {
		read := r.secret
		if strings.HasSuffix(key, "/") {
			read = r.folder
		}
		if err := r.tolerate(m.path+folder+key, read(ctx, m, folder+key)); err != nil {
			return err
		}
	}
	return nil
}

func (r *reading) secret(ctx context.Context, m mount, path string) error {
	var v struct {
		Data     json.RawMessage
		Metadata struct {
			Version  uint32
			Created  time.Time         `json:"created_time"`
			Deletion string            `json:"deletion_time"`
			Custom   map[string]string `json:"custom_metadata"`
		}
	}
	var into any = &v.Data
	if m.Options.Version == "2" {
		into = &v
	}
	if err := r.get(ctx, m.at("data", path), "", into); err != nil {
		return err
	}
	defer clear(v.Data)
	path = m.path + path
	content, err := secretfile.Literal(v.Data)
	if err != nil {
		r.omit(path, err.Error())
		return nil
	}
	r.Secrets = append(r.Secrets, Secret{content, path, m.path, v.Metadata.Version, v.Metadata.Created})
	if len(v.Metadata.Custom) > 0 {
		r.omit("custom metadata of "+path, "only the fields are copied")
	}
	if v.Metadata.Deletion != "" {
		r.omit("deletion time of "+path, "Hizo deletes no version by itself")
	}
	return nil
}

// logins maps each Vault auth method to the folder that lists its roles or users, and to the Hizo
// command that creates the equivalent.
var logins = map[string]struct{ folder, next string }{
	"approle": {"role", "hizo workload create"}, "userpass": {"users", "hizo user create"},
	"cert": {"certs", "hizo auth cert issue"},
	"jwt":  {"role", "hizo auth binding put"}, "kubernetes": {"role", "hizo auth binding put"},
}

// The access method adds Vault's policies, roles and users to r.Omitted. They are not copied,
// because Vault's "read" capability could mean either "reveal" or "inject" permission in Hizo.
func (r *reading) access(ctx context.Context, methods map[string]mount) error {
	policies, err := r.list(ctx, "sys/policies/acl")
	if err := r.tolerate("list of policies", err); err != nil {
		return err
	}
	for _, policy := range policies {
		if !slices.Contains([]string{"root", "default", "default-ceiling"}, policy) {
			r.omit("policy "+policy, "use `hizo pipeline env set` for jobs, `hizo role grant` for users")
		}
	}
	for _, path := range slices.Sorted(maps.Keys(methods)) {
		kind := strings.TrimPrefix(methods[path].Type, "ns_")
		login, known := logins[kind]
		if !known {
			if kind != "token" {
				r.omit("auth/"+path, "Hizo has no counterpart of "+kind)
			}
			continue
		}
		folder := "auth/" + path + login.folder + "/"
		members, err := r.list(ctx, folder)
		if err := r.tolerate(folder, err); err != nil {
			return err
		}
		for _, member := range members {
			var role struct {
				Policies []string `json:"token_policies"`
			}
			if err = r.get(ctx, folder+member, "", &role); err == nil {
				r.omit(folder+member, fmt.Sprintf("use `%s`; its policies: %s", login.next,
					cmp.Or(strings.Join(role.Policies, ", "), "none")))
			} else if r.tolerate(folder+member, err) != nil {
				return err
			}
		}
	}
	return nil
}
