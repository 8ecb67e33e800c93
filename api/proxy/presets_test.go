package proxy

import (
	"strings"
	"testing"
)

// tools/connect/test_presets.py runs the clients. This test has the cases that need no client.
// snapshot_download of huggingface_hub 2.8.0 requests a revision. MLflow 3.18.2 requests
// logged-models in log_model, and metrics/get-history in get_metric_history (all observed).
func TestPresets(t *testing.T) {
	open := func(allow string) *httpAPI {
		p, err := New("http", map[string]string{"url": "https://api.example", "allow": allow})
		if err != nil {
			t.Fatalf("%s: %v", allow, err)
		}
		return p.(*httpAPI)
	}
	for _, p := range presets() {
		for _, r := range p.rules {
			open(r.method + " " + r.path) // a preset's rules must be valid as a user's rules
		}
	}
	for _, c := range []struct{ allow, allowed, denied string }{
		{"pypi, git, POST /", "GET /simple/a/, POST /git-upload-pack, POST /", "POST /legacy/"},
		{
			"huggingface",
			"GET /api/models/acme/a/revision/refs%2Fpr%2F1, HEAD /gpt2/resolve/main/jwt, GET /api/models/gpt2",
			"GET /api/models/gpt2/xet-read-token, GET /api/models/gpt2/XET-write-token/refs, " +
				"GET /api/models/gpt2/xet-read-token;a, GET /api/models/gpt2/%2578et-read-token, " +
				"GET /api/models/gpt2/%78et-read-token, GET /api/models/acme/tree/xet-read-token/main, " +
				"GET /api/spaces/acme/a/jwt, GET /api/spaces/acme/a/secrets, POST /api/spaces/acme/a/commit/main",
		},
		{"huggingface, GET /api/models/*/*/xet-read-token/*", "GET /api/models/acme/a/xet-read-token/main", "PUT /"},
		{
			"git", // the LFS paths of Gitea 1.25 and GitLab
			"POST /a/b.git/info/lfs/objects/batch, PUT /a/b.git/info/lfs/objects/0f/9, POST /a/b.git/info/lfs/verify, " +
				"POST /a/b.git/info/lfs/locks/verify, GET /a/b/c/d.git/gitlab-lfs/objects/0f",
			"POST /api/v1/users/a/tokens, GET /api/v4/personal_access_tokens, GET /a/b/settings",
		},
		{
			"mlflow",
			"POST /api/2.0/mlflow/logged-models, POST /api/2.0/mlflow/registered-models/create, " +
				"POST /api/2.0/mlflow/model-versions/create, GET /api/2.0/mlflow/metrics/get-history",
			"POST /api/2.0/mlflow/users/create, POST /api/2.0/mlflow/experiments/permissions/create",
		},
		{"openai", "GET /realtime, GET /v1/responses", "POST /realtime/client_secrets, POST /v1/realtime/sessions"},
	} {
		h := open(c.allow)
		for want, list := range map[bool]string{true: c.allowed, false: c.denied} {
			for request := range strings.SplitSeq(list, ", ") {
				if method, path, _ := strings.Cut(request, " "); h.allows(method, path) != want {
					t.Errorf("allow=%s: %s: want %t", c.allow, request, want)
				}
			}
		}
	}
}
