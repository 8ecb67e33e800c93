package wire

import (
	"context"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"
)

// allPaths returns all paths of up to three segments, many of which name endpoints.
func allPaths() []string {
	segments := []string{"kv", "db", "data", "metadata", "config"}
	paths := segments
	for i := 0; strings.Count(paths[i], "/") < 2; i++ {
		for _, segment := range segments {
			paths = append(paths, paths[i]+"/"+segment)
		}
	}
	return paths
}

// secrets lists the paths that exist in the vault "ml".
type secrets []string

func (s secrets) isSecret(_ context.Context, _, path string) (bool, error) {
	return slices.Contains(s, path), nil
}

func (s secrets) isFolder(_ context.Context, _, path string) (bool, error) {
	return slices.ContainsFunc(s, func(p string) bool { return strings.HasPrefix(p, path+"/") }), nil
}

// mountOf returns the mount that a client gets for a path, or "" if the lookup fails.
func (s secrets) mountOf(t *testing.T, path string, header http.Header) string {
	in := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v1/"+MountsPath+"ml/"+path, nil)
	in.Header = header
	r, err := Parse(in)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := r.MountLookup(t.Context(), s.isSecret, s.isFolder)
	if err != nil {
		return ""
	}
	return resp.Data.(Object)["path"].(string)
}

// reaches checks that a request names the wanted secret and endpoint. It reports whether the
// request is served, instead of rejected with a message.
func (s secrets) reaches(t *testing.T, apiPath, wantKind, want string) bool {
	t.Helper()
	r := Request{Verb: http.MethodGet, Path: apiPath}
	_, kind, got, err := r.KV()
	if err == nil {
		err = r.CheckUnambiguous(t.Context(), s.isSecret, s.isFolder)
	}
	if IsNotFound(err) || err == nil && (kind != wantKind || got != want) {
		t.Fatalf("with %q, %s reaches %s of %s (%v), want %s of %s", s, apiPath, kind, got, err, wantKind, want)
	}
	return err == nil
}

// The Vault 2.0.1 CLI looks up the path or the -mount flag, and then requests MOUNT/data/REST or
// MOUNT/metadata/REST (command/kv_get.go and kv_helpers.go). Whichever secrets exist, it must reach
// the one that it names, or get an error.
func TestMountLookupLeadsToTheNamedSecret(t *testing.T) {
	cli := http.Header{"X-Vault-Request": {"true"}}
	for _, p := range allPaths() {
		segments := strings.Split(p, "/")
		plain, endsWithKind := !slices.ContainsFunc(segments, isKind), isKind(path.Base(p))
		for _, other := range append(allPaths(), p+"/db") {
			s := secrets{other}
			mount := s.mountOf(t, p, cli)
			if mount == "" {
				if plain || other == p && !endsWithKind {
					t.Fatalf("with %q, the lookup of %s fails", s, p)
				}
				continue
			}
			// Only the path of an existing secret gets a shorter mount. Vault 2.0.1 treats such a
			// -mount in the same way.
			i := slices.IndexFunc(segments, isKind)
			namesSecret := !plain && !endsWithKind && (other == p || other == without(segments, i))
			for _, kind := range []string{"data", "metadata"} {
				if !namesSecret {
					s.reaches(t, path.Join(mount, kind, "db"), kind, p+"/db")
				}
				served := s.reaches(t, path.Join(mount, kind, strings.TrimPrefix("ml/"+p+"/", mount)), kind, p)
				if other == p && !served && (plain || i == 0 || kind == segments[i]) {
					t.Fatalf("the %s of %s is not served", kind, p)
				}
			}
		}
	}
}

// hvac 2.4.0 requests MOUNT/data/PATH without a lookup (hvac/api/secrets_engines/kv_v2.py). The
// vault as the mount reaches every secret. A folder reaches the named secret, or gets an error.
func TestEveryMountLeadsToTheNamedSecret(t *testing.T) {
	for _, p := range allPaths() {
		for _, kind := range []string{"data", "metadata"} {
			if !secrets(allPaths()).reaches(t, "ml/"+kind+"/"+p, kind, p) {
				t.Errorf("the %s of %s is not served", kind, p)
			}
			for _, folder := range allPaths() {
				if first, _, _ := strings.Cut(folder, "/"); !isKind(first) { // or else the mount is the vault
					secrets{}.reaches(t, path.Join("ml", folder, kind, p), kind, folder+"/"+p)
				}
			}
		}
	}
}

// If a mount is not a prefix of the path, Spring Vault 4.1.2 reads the path as KV version 1, but
// still unwraps a field named "data" (KeyValueDelegate.getSecret). It sends X-Vault-Request only if
// the application adds that header.
func TestSpringGetsTheVaultAsMount(t *testing.T) {
	for _, header := range []http.Header{
		{}, {"X-Vault-Request": {"true"}, "User-Agent": {"Apache-HttpClient/5.6.5 (Java/17.0.16)"}},
	} {
		for _, p := range allPaths() {
			for _, s := range []secrets{{}, {p}, {p, p + "/prod"}} {
				if mount := s.mountOf(t, p, header); mount != "ml/" {
					t.Fatalf("with %q and %v, the mount of %s is %q", s, header, p, mount)
				}
			}
		}
	}
}
