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
	text                    string // end of all free-form texts
}

// sceneValue is the secret's value. No screen may show it.
const sceneValue = "value-that-no-screen-shows"

var allRoles = []string{"SecurityEngineer", "PipelineOwner", "Operator", "Auditor"}

// sceneTexts name the free-form texts of a scene. Each is stored with scene.text appended.
var sceneTexts = []string{"reason", "claim", "run", "description", "policy"}

// stage creates the scene's test data: a secret with a rotation, and a pipeline. It also starts a
// job that logs in through an identity provider, has one request denied, and runs until the test
// ends. It returns the URLs at which to start a crawl.
func (s scene) stage(t *testing.T, c *Cluster) []string {
	secret, pipeline := s.vault+"/"+s.secret, s.vault+"/"+s.workload
	c.Hizo(t, "vault", "create", s.vault)
	c.Hizo(t, "secret", "put", secret, "password="+sceneValue, "token="+sceneValue)
	c.Hizo(t, "workload", "create", s.vault+"/"+s.workload)
	c.Hizo(t, "pipeline", "create", pipeline, "--identity", s.workload)
	c.Hizo(t, "pipeline", "env", "set", pipeline, "PGPASSWORD=hizo://"+secret+"#password")
	c.Hizo(t, "rotation", "set", secret, "--every", "30d", "--target", "generated", "--field", "password",
		"--wait-for-consumers")

	c.Hizo(t, "secret", "annotate", secret, "--description", "description"+s.text)
	c.Hizo(t, "rotation", "set", s.vault+"/idle", "--every", "30d", "--target", "generated")
	c.HizoIn(t, "// policy"+s.text+"\nforbid (principal, action == Hizo::Action::\"inject\", resource == Hizo::Secret::\""+
		s.vault+"/idle\");", "policy", "put", s.vault, "-")
	c.Hizo(t, "user", "create", "gone", "--no-password")
	c.Hizo(t, "user", "stop", "gone")
	c.Hizo(t, "workload", "create", s.vault+"/gone")
	c.Hizo(t, "workload", "stop", s.vault+"/gone")
	redis := startRedis(t)
	redis.createVault(t, c, "leased")
	c.Hizo(t, "secret", "set", "leased/cache", "password=second")
	redis.startLeasedJobs(t, c, "leased", "etl")

	run := []string{"run", "--workload-token", s.trust(t, c), "--execution", "run" + s.text}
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
	c.Hizo(t, "secret", "get", secret, "--field", "password", "--reason", "reason"+s.text)
	c.Hizo(t, "rotation", "run", secret, "--wait")
	record := func(action string) string {
		return "/audit/record?sequence=" + regexp.MustCompile(`"sequence":\s*"(\d+)"`).FindStringSubmatch(c.Hizo(t,
			"audit", "search", "--action", action, "--limit", "1", "--format", "json"))[1]
	}
	return []string{
		"/", "/secret?name=" + url.QueryEscape(secret), "/search?q=" + s.vault, record("reveal"), record("inject"),
		"/pipeline?name=" + pipeline, "/workload?name=" + pipeline, "/policy?name=" + s.vault, "/user?name=admin",
		"/user/stopped?name=gone", "/workload/stopped?name=" + s.vault + "/gone", "/workload?name=" + s.vault + "/gone",
		"/secret?tab=versions&name=" + url.QueryEscape(secret), "/secret?tab=versions&name=leased/cache",
		"/login", "/link",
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
		"iss": issuer, "aud": "hizo", "sub": "claim" + s.text, "ref": "claim" + s.text, "repository": "org/model", "iat": now,
		"exp": now + 3600,
	})
	must(t, err)
	signed := encode([]byte(`{"alg":"EdDSA","kid":"1"}`)) + "." + encode(claims)
	must(t, os.WriteFile(token, []byte(signed+"."+encode(ed25519.Sign(private, []byte(signed)))), 0o600))
	return token
}

// as opens the start page as a user with one role. The role "" stands for none, and "runs" for a user
// who may only run the scene's pipeline.
func (s scene) as(t *testing.T, c *Cluster, role string) *Page {
	if role == "SecurityEngineer in "+s.vault {
		c.Hizo(t, "vault", "delegate", s.vault)
	}
	if role != "" && role != "runs" {
		return c.As(t, role)
	}
	p := c.As(t)
	if role == "runs" {
		c.Hizo(t, "pipeline", "allow", s.vault+"/"+s.workload, "user/"+p.User)
		p.Go("/")
	}
	return p
}

// TestPictures takes the pictures of the README and the documentation.
func TestPictures(t *testing.T) {
	if !*pictures {
		t.Skip("needs -pictures")
	}
	c := Start(t)
	populateOverview(t, c)
	populateSecret(t, c)
	populateCluster(t, c)
	p := c.As(t, "SecurityEngineer")
	for name, address := range map[string]string{"overview": "/", "secret": "/secret?name=features/feature-db"} {
		if status := visit(p, address); status != 200 {
			t.Fatalf("%s: status %d", name, status)
		}
		p.Screenshot(name)
	}
}
