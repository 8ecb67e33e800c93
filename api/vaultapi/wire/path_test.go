package wire

import (
	"context"
	"net/http"
	"path"
	"strings"
	"testing"
)

// The Vault 2.0.1 CLI looks up the path or the -mount flag, and then requests MOUNT/data/REST
// (command/kv_get.go and kv_helpers.go). That request must reach the secret that the user named,
// whether or not the secret exists. If a folder is passed as -mount, either the request must reach
// the named secret, or the lookup must fail.
func TestMountLookupLeadsToTheNamedSecret(t *testing.T) {
	lookup := func(asked string, exists bool) string {
		probe := func(context.Context, string, string) (bool, error) { return exists, nil }
		resp, err := Request{Path: MountsPath + "ml/" + asked, maybeCLI: true}.MountLookup(t.Context(), probe, probe)
		if err != nil {
			return ""
		}
		return resp.Data.(Object)["path"].(string)
	}
	check := func(mount, rest, want string) {
		t.Helper()
		apiPath := path.Join(mount, "data", rest)
		vault, kind, got, err := Request{Verb: http.MethodGet, Path: apiPath}.KV()
		if vault != "ml" || kind != "data" || got != want || err != nil {
			t.Errorf("%s reaches %s %s/%s (%v), want %s", apiPath, kind, vault, got, err, want)
		}
	}
	segments := []string{"kv", "db", "data", "metadata", "config", "subkeys"}
	paths := segments
	for i := 0; strings.Count(paths[i], "/") < 2; i++ {
		for _, segment := range segments {
			paths = append(paths, paths[i]+"/"+segment)
		}
	}
	for _, p := range paths {
		mount := lookup(p, false)
		check(mount, strings.TrimPrefix("ml/"+p+"/", mount), p)
		if mount := lookup(p, true); mount != "" {
			check(mount, "db", p+"/db")
		}
	}
	for _, folder := range []string{"kv", "a/b/c", "config"} {
		for _, p := range paths {
			check(lookup(folder, false), p, folder+"/"+p)
			check(lookup(folder, true), p, folder+"/"+p)
		}
	}
}
