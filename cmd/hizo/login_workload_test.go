package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/command/auth"
)

// federation is the test identity provider for the scripts and the guide. It signs tokens as
// GitHub, GitLab, Kubernetes and the clouds do.
type federation struct {
	ci       *issuertest.Issuer
	domain   *issuertest.TrustDomain
	audience string
}

func newFederation(t *testing.T, c *apitest.Cluster) *federation {
	t.Helper()
	f := &federation{ci: issuertest.New(t), domain: issuertest.NewTrustDomain(t, "prod.example")}
	f.audience = fmt.Sprintf("%s%x", hizov1.AudiencePrefix, c.ID)
	f.ci.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/forbidden" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		if r.URL.Path != "/job/identity" {
			f.ci.Serve(w, r)
			return
		}
		// Emulate the GitHub Actions endpoint from which a job requests its ID token.
		if r.Header.Get("Authorization") != "Bearer of-the-job" || r.URL.Query().Get("api-version") != "2.0" {
			http.Error(w, "no", http.StatusForbidden)
			return
		}
		token := f.ci.GitHub(r.URL.Query().Get("audience"), map[string]any{"iss": auth.GitHubIssuer})
		_ = json.NewEncoder(w).Encode(map[string]any{"count": 1, "value": token})
	})
	return f
}

// environ prepares a directory for scripts: tokens, keys, and the variables of a CI job.
func (f *federation) environ(t *testing.T, dir string) []string {
	t.Helper()
	for name, content := range map[string]string{
		"issuer-ca.pem": string(f.ci.CA), "jwks.json": string(f.ci.JWKS()), "bundle.json": string(f.domain.Bundle()),
		"api-token": f.ci.Kubernetes(f.audience, nil),
		"pod-token": f.ci.Kubernetes(f.audience, map[string]any{
			"iss": "https://kubernetes.default.svc.cluster.local",
		}),
		"other-token": f.ci.Kubernetes(f.audience, map[string]any{
			"iss": "https://kubernetes.default.svc.cluster.local", "sub": "system:serviceaccount:web:frontend",
			"kubernetes.io": map[string]any{"namespace": "web", "serviceaccount": map[string]any{"name": "frontend"}},
		}),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	clouds := f.ci.Clouds()
	return []string{
		"CLOUDS=" + clouds, "AWS_ENDPOINT_URL_STS=" + clouds, "AWS_EC2_METADATA_SERVICE_ENDPOINT=" + clouds,
		"GCE_METADATA_HOST=" + strings.TrimPrefix(clouds, "http://"), "AZURE_POD_IDENTITY_AUTHORITY_HOST=" + clouds,
		"SSL_CERT_FILE=" + filepath.Join(dir, "issuer-ca.pem"), // CA certificate of the fake GitHub server
		"ACTIONS_ID_TOKEN_REQUEST_URL=" + f.ci.URL + "/job/identity?api-version=2.0",
		"ACTIONS_ID_TOKEN_REQUEST_TOKEN=of-the-job",
		"HIZO_KUBERNETES_TOKEN_FILE=" + filepath.Join(dir, "pod-token"),
		"ISSUER=" + f.ci.URL,
		"HIZO_ID_TOKEN=" + f.ci.GitLab(f.audience, map[string]any{"iss": auth.GitLabIssuer}),
		"SPIFFE_ENDPOINT_SOCKET=" + f.domain.WorkloadAPI(t, "/ns/ml/sa/train", time.Hour),
	}
}
