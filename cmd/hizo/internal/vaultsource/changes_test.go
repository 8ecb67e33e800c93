package vaultsource

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// model routes requests as Vault 2.0.1 does: no mount is a prefix of another, and version 2 expects
// an endpoint after the mount. tools/clients/test_migration.py tests against the real server.
type model struct {
	mounts  map[string]string // KV version by mount; a mount ends with a slash
	secrets map[string]bool   // by MOUNT/PATH; false if the secret is listed, but reading it is denied
}

func (v *model) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	apiPath := strings.TrimPrefix(r.URL.Path, "/v1/")
	mounts, keys, secret := wire.Object{}, map[string]bool{}, ""
	for mount, version := range v.mounts {
		mounts[mount] = wire.Object{"type": "kv", "options": wire.Object{"version": version}}
		if rest, ok := strings.CutPrefix(apiPath, mount); ok {
			if version == "2" {
				_, rest, _ = strings.Cut(rest, "/")
			}
			secret = mount + rest
		}
	}
	for other := range v.secrets {
		if rest, ok := strings.CutPrefix(other, secret); ok && secret != "" {
			keys[strings.SplitAfter(rest, "/")[0]] = true
		}
	}
	data := wire.Object{"data": wire.Object{"key": "value"}, "metadata": wire.Object{"version": 1}}
	switch {
	case apiPath == "sys/internal/ui/mounts":
		data = wire.Object{"secret": mounts}
	case r.URL.Query().Has("list") && len(keys) > 0:
		data = wire.Object{"keys": slices.Sorted(maps.Keys(keys))}
	case r.URL.Query().Has("list") || !v.secrets[secret]:
		w.WriteHeader(http.StatusForbidden)
	}
	_ = json.NewEncoder(w).Encode(wire.Object{"data": data})
}

// visible holds the secrets in Hizo that a caller can read, as VAULT/PATH. The server and the agent
// resolve paths with the same functions of package wire, and both see only these secrets.
type visible []string

func (s visible) isSecret(_ context.Context, vault, path string) (bool, error) {
	return slices.Contains(s, vault+"/"+path), nil
}

func (s visible) isFolder(_ context.Context, vault, path string) (bool, error) {
	return slices.ContainsFunc(s, func(p string) bool { return strings.HasPrefix(p, vault+"/"+path+"/") }), nil
}

// get returns the secret whose value or metadata a GET request returns, or "" for an error.
func (s visible) get(ctx context.Context, apiPath string) string {
	r := wire.Request{Verb: http.MethodGet, Path: apiPath}
	vault, _, path, err := r.KV()
	if cmp.Or(err, r.CheckUnambiguous(ctx, s.isSecret, s.isFolder)) != nil || !slices.Contains(s, vault+"/"+path) {
		return ""
	}
	return vault + "/" + path
}

// lookup returns the mount of a path, or "" for an error. Only Spring omits X-Vault-Request.
func (s visible) lookup(t *testing.T, path string, spring bool) string {
	in := &http.Request{Method: http.MethodGet, URL: &url.URL{Path: "/v1/" + wire.MountsPath + path}}
	if !spring {
		in.Header = http.Header{"X-Vault-Request": {"true"}}
	}
	r, err := wire.Parse(in)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := r.MountLookup(t.Context(), s.isSecret, s.isFolder)
	if err != nil {
		return ""
	}
	return resp.Data.(wire.Object)["path"].(string)
}

// requests returns the API paths at which each client asks Hizo for the secret p in a mount of the
// given KV version. The paths in `literal` do not show the version: they are MOUNT/PATH.
//
// hvac 2.4.0 sends no lookup (hvac/api/secrets_engines/kv_v1.py and kv_v2.py). The Vault 2.0.1 CLI
// looks up the path or -mount (command/kv_get.go), and Spring Vault 4.1.2 the path
// (KeyValueDelegate). consul-template 0.41.1 adds data/ after the mount unless the path has data/
// or metadata/ there, and sends the path as it is if the lookup fails (dependency/vault_read.go).
func (s visible) requests(t *testing.T, mount, version, p string) (paths, literal map[string]string) {
	paths, literal = map[string]string{}, map[string]string{}
	template := func(raw string) string {
		found := s.lookup(t, raw, false)
		rest := strings.TrimPrefix(raw+"/", found)
		if found == "" || strings.HasPrefix(rest, "data/") || strings.HasPrefix(rest, "metadata/") {
			return raw
		}
		return path.Join(found, "data", rest)
	}
	for _, kind := range []string{"data", "metadata"} {
		if found := s.lookup(t, mount, false); found != "" {
			paths["CLI with -mount, "+kind] = path.Join(found, kind, p)
		}
		for client, spring := range map[string]bool{"CLI, ": false, "Spring, ": true} {
			if found := s.lookup(t, mount+p, spring); found != "" {
				paths[client+kind] = path.Join(found, kind, strings.TrimPrefix(mount+p+"/", found))
			}
		}
		if version == "2" {
			paths["hvac, "+kind], paths["template, "+kind] = mount+kind+"/"+p, template(mount+kind+"/"+p)
		}
	}
	if version == "1" {
		literal["hvac"] = mount + p
	}
	if _, hasKind := wire.CutKind(p); version == "1" || !hasKind {
		literal["template"] = template(mount + p)
	}
	return paths, literal
}

// After the import of random mounts, or of a part of them, each client gets the secret that Vault
// would give it, or an error. That holds even if the caller cannot see the secret that it means.
//
// There is one exception, which needs a mount table to avoid: a request of the form MOUNT/PATH for
// a secret that Vault does not have. Then legacy/data/app is the version 2 read of legacy/app.
func TestClientsNeverGetAnotherSecret(t *testing.T) {
	segments := []string{"a", "b", "data", "metadata"}
	paths := segments
	for i := 0; strings.Count(paths[i], "/") < 2; i++ {
		for _, segment := range segments {
			paths = append(paths, paths[i]+"/"+segment)
		}
	}
	source := &model{}
	server := httptest.NewServer(source)
	defer server.Close()
	t.Setenv("BAO_ADDR", server.URL)
	t.Setenv("BAO_TOKEN", "token")
	client, err := FromEnvironment()
	if err != nil {
		t.Fatal(err)
	}
	imported, skipped := 0, 0
	for seed := range uint64(150) {
		random := rand.New(rand.NewPCG(seed, 0))
		pick := func() string { return paths[random.IntN([]int{4, 20, len(paths)}[random.IntN(3)])] }
		*source = model{map[string]string{}, map[string]bool{}}
		for range 4 {
			mount := []string{"a/", "a/" + pick() + "/", "a/" + pick() + "/", pick() + "/"}[random.IntN(4)]
			if !slices.ContainsFunc(slices.Collect(maps.Keys(source.mounts)), func(other string) bool {
				return strings.HasPrefix(mount, other) || strings.HasPrefix(other, mount)
			}) {
				source.mounts[mount] = []string{"1", "2"}[random.IntN(2)]
				for range 6 {
					source.secrets[mount+pick()] = random.IntN(5) > 0
				}
			}
		}
		mounts := slices.Sorted(maps.Keys(source.mounts))
		from := []string{"", "", strings.TrimSuffix(mounts[0], "/"), mounts[0] + "a"}[random.IntN(4)]
		if seed == 0 { // too rare to be generated: a mount is also the version 2 path of a secret
			from, *source = "", model{
				map[string]string{"a/b/": "2", "a/data/b/a/": "2"},
				map[string]bool{"a/b/a": true, "a/data/b/a/b/a": false},
			}
		}
		content, err := client.Read(t.Context(), from)
		if err != nil {
			t.Fatal(err)
		}
		var all, some visible
		for _, s := range content.Secrets {
			vault, path, _ := strings.Cut(s.Path, "/")
			switch other, err := content.Collision(t.Context(), name.Resource{Vault: vault, Path: path}); {
			case err != nil:
				t.Fatal(err)
			case other != "":
				skipped++
			default:
				if all, imported = append(all, s.Path), imported+1; random.IntN(2) == 0 {
					some = append(some, s.Path)
				}
			}
		}
		for _, s := range []visible{all, some} {
			for mount, version := range source.mounts {
				for i, p := range paths {
					_, exists := source.secrets[mount+p]
					if !exists && i >= len(segments) && (i+int(seed))%10 > 0 {
						continue // to save time, request only some of the long paths that are missing
					}
					requests, literal := s.requests(t, mount, version, p)
					if exists {
						maps.Copy(requests, literal)
					}
					for client, apiPath := range requests {
						if got := s.get(t.Context(), apiPath); got != "" && got != mount+p {
							t.Fatalf("seed %d, %v: %s requests %s for %s in %s, and gets %s",
								seed, *source, client, apiPath, p, mount, got)
						}
					}
				}
			}
		}
		for _, secret := range all {
			if got := all.get(t.Context(), strings.Replace(secret, "/", "/data/", 1)); got != secret {
				t.Fatalf("seed %d: with the vault as the mount, a read of %s gets %q", seed, secret, got)
			}
		}
	}
	if skipped == 0 || skipped > imported/5 {
		t.Errorf("%d secrets were imported and %d skipped", imported, skipped)
	}
}
