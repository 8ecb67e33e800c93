package proxy

import (
	"flag"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

var python = flag.String("python", "", "a Python with huggingface_hub and mlflow, for TestSDKs")

// This test runs the real clients of MLflow and Hugging Face, with the rules of
// docs/reference/proxy-protocols.md. MLflow's server is real too. The Hub can't run locally, so a handler
// imitates its redirect and headers.
func TestSDKs(t *testing.T) {
	if *python == "" {
		t.Skip("needs a Python with huggingface_hub and mlflow: pass it as -python")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	socket, err := l.(*net.TCPListener).File()
	must(t, err)
	defer socket.Close()
	backend := &url.URL{Scheme: "http", Host: l.Addr().String()}
	tracking := startAPI(t, false, http.StripPrefix("/v1", httputil.NewSingleHostReverseProxy(backend)).ServeHTTP)
	hub := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/acme/iris/resolve/main/config.json" {
			http.Redirect(w, r, "/v1/api/resolve-cache/models/acme/iris/config.json", http.StatusTemporaryRedirect)
			return
		}
		w.Header().Set("X-Repo-Commit", strings.Repeat("a", 40))
		w.Header().Set("ETag", `"abc"`)
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader("three layers"))
	})
	dir := t.TempDir()
	cmd := exec.Command(*python, "testdata/sdks.py")
	cmd.ExtraFiles = []*os.File{socket}
	cmd.Env = []string{
		"HOME=" + dir, "PATH=" + os.Getenv("PATH"), "HF_TOKEN=" + pass, "DO_NOT_TRACK=true",
		"HF_ENDPOINT=" + startBroker(t, build(t, "http", hub, "allow",
			"GET /acme/*/resolve/**, GET /api/resolve-cache/models/acme/**"), login("job", canary)).url,
		"MLFLOW_TRACKING_URI=" + startBroker(t, build(t, "http", tracking, "auth", "basic", "allow",
			"* /api/2.0/mlflow/runs/*, * /api/2.0/mlflow/experiments/*, * /api/2.0/mlflow-artifacts/**, GET /api/3.0/mlflow/server-info"), login("job", canary)).url,
	}
	out, err := cmd.CombinedOutput()
	says(t, string(out), "config: three layers")
	says(t, string(out), "loss: 0.25, artifact: 1000000 bytes")
	must(t, err)
}
