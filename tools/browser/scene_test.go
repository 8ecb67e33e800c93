package browser

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// scene holds the names of a set of test objects, which are chosen so that every screen of the web
// UI has data to show.
type scene struct {
	vault, secret, workload string
	reason, claim, run      string // free-form text fields
}

// sceneValue is the secret's value. No screen may show it.
const sceneValue = "value-that-no-screen-shows"

var allRoles = []string{"SecurityEngineer", "PipelineOwner", "Operator", "Auditor"}

// sceneScreen describes one screen of the web UI: its URL path, and the roles that may see it. If
// `roles` is empty, every user may see the screen.
type sceneScreen struct {
	name, path, roles string
}

// stage creates the scene's test data: a secret with a rotation, and a pipeline. It also starts a
// job that logs in through an identity provider, has one request denied, and runs until the test
// ends.
func (s scene) stage(t *testing.T, c *Cluster) []sceneScreen {
	secret, pipeline := s.vault+"/"+s.secret, s.vault+"/"+s.workload
	c.Hizo(t, "vault", "create", s.vault)
	c.Hizo(t, "secret", "put", secret, "password="+sceneValue, "username=train")
	c.Hizo(t, "workload", "create", s.vault+"/"+s.workload)
	c.Hizo(t, "pipeline", "create", pipeline, "--identity", s.workload)
	c.Hizo(t, "pipeline", "env", "set", pipeline, "PGPASSWORD=hizo://"+secret+"#password")
	c.Hizo(t, "rotation", "set", secret, "--every", "30d", "--target", "generated", "--field", "password",
		"--wait-for-consumers")

	run := []string{"run", "--workload-token", s.trust(t, c), "--execution", s.run}
	if _, err := c.Try("", append(run, "-e", "KEY=hizo://"+s.vault+"/billing#key", "--", "true")...); err == nil {
		t.Fatal("the job gets what nobody has granted")
	}
	job := c.Command(t, append(run, "--hold", "--", "cat")...)
	input, err := job.StdinPipe()
	must(t, errors.Join(err, job.Start()))
	t.Cleanup(func() { _, _ = input.Close(), job.Wait() })
	must(t, retry(waitTimeout, func() error {
		if !strings.Contains(c.Hizo(t, "secret", "consumers", secret), s.workload) {
			return errors.New("the job is no consumer")
		}
		return nil
	}))
	c.Hizo(t, "secret", "get", secret, "--field", "password", "--reason", s.reason)
	c.Hizo(t, "rotation", "run", secret, "--wait")
	record := func(action string) string {
		return "/log/record?sequence=" + regexp.MustCompile(`"sequence":\s*"(\d+)"`).FindStringSubmatch(c.Hizo(t,
			"audit", "search", "--action", action, "--limit", "1", "--format", "json"))[1]
	}
	return []sceneScreen{
		{"login", "/login", ""},
		{"now", "/", ""},
		{"find", "/find?q=" + s.vault, ""},
		{"pipeline", "/pipeline?name=" + pipeline, "SecurityEngineer PipelineOwner Auditor"},
		{"secret", "/secret?name=" + url.QueryEscape(secret), "SecurityEngineer Auditor"},
		{"identity", "/identity?name=workload/" + s.vault + "/" + s.workload, "SecurityEngineer Auditor"},
		{"log", "/log", "Auditor"},
		{"cluster", "/cluster", "SecurityEngineer Operator Auditor"},
		{"record of a reveal", record("reveal"), "Auditor"},
		{"record of a run", record("inject"), "Auditor"},
		{"account", "/account", ""},
		{"link", "/link", ""},
	}
}

// trust makes the cluster trust a new identity provider. It returns the path of a file that holds a
// token from that provider for the scene's workload.
func (s scene) trust(t *testing.T, c *Cluster) string {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	encode, issuer := base64.RawURLEncoding.EncodeToString, "https://"+s.vault+".example"
	keys, token := filepath.Join(t.TempDir(), "keys"), filepath.Join(t.TempDir(), "token")
	must(t, os.WriteFile(keys, fmt.Appendf(nil, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": %q}]}`,
		encode(public)), 0o600))
	c.Hizo(t, "auth", "issuer", "put", s.vault, "--url", issuer, "--keys", keys, "--algorithm", "EdDSA",
		"--audience", "hizo")
	c.Hizo(t, "auth", "binding", "put", s.vault+"/ci", "--issuer", s.vault, "--workload", s.workload, "--match",
		"repository=org/model", "--carry", "ref")
	now := time.Now().Unix()
	claims, err := json.Marshal(object{
		"iss": issuer, "aud": "hizo", "sub": s.claim, "ref": s.claim, "repository": "org/model", "iat": now,
		"exp": now + 3600,
	})
	must(t, err)
	signed := encode([]byte(`{"alg":"EdDSA","kid":"1"}`)) + "." + encode(claims)
	must(t, os.WriteFile(token, []byte(signed+"."+encode(ed25519.Sign(private, []byte(signed)))), 0o600))
	return token
}

// visit loads a screen, waits for the first event on the screen's live update stream, and returns
// the page's HTTP status.
func (s sceneScreen) visit(p *Page) (status int) {
	p.t.Helper()
	p.Go(s.path)
	p.Until(`(document.documentElement.dataset.live ?? "open") == "open"`)
	p.Eval(`performance.getEntriesByType("navigation")[0].responseStatus`, &status)
	return status
}

func TestPictures(t *testing.T) {
	if !*pictures && os.Getenv("SHOTS") == "" {
		t.Skip("needs -pictures")
	}
	c := Start(t)
	p := c.As(t, allRoles...)
	screens := scene{
		"ml", "feature-db", "train", "The nightly run can't log in", "refs/heads/main", "nightly-4711",
	}.stage(t, c)
	c.Hizo(t, "pipeline", "env", "set", "ml/train", "WANDB_API_KEY=encrypted", "PGUSER=hizo://ml/feature-db#username")
	for _, s := range screens[:8] {
		p := p
		if s.name == "login" {
			p = c.Page(t)
		}
		if s.name == "cluster" {
			c.Hizo(t, "backup", "create")
		}
		if status := s.visit(p); status != 200 {
			t.Fatalf("%s: status %d", s.name, status)
		}
		p.Screenshot(s.name)
	}
}
