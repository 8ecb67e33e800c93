package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

// revocationSetup creates a vault, a workload and a pipeline, all named $N. It stores the value
// "canary" in every form that a job can get, also in the vault o$N, which shares it.
const revocationSetup = `
hizo vault create $N
hizo secret put $N/db password=canary access_key_id=id secret_access_key=canary
hizo vault create o$N
hizo secret put o$N/old password=canary
hizo secret put o$N/old password=newer
share() { hizo vault share $1 hizo://o$N/old --with $N; }
share add
hizo workload create $N/$N
hizo pipeline create $N/job --identity $N
hizo pipeline set $N/job --offline 1h
hizo upstream put $N/api --kind http --secret $N/db --option url=$UPSTREAM --option tls=disable --option 'allow=GET /**' --option field=password
grant() { hizo pipeline env set $N/job PW="hizo://$N/db#password" "hizo://$N/db#*" API=hizo-connect://$N/api; }
grant
hizo pipeline env set $N/job OLD="hizo://o$N/old#password@1" KEY=encrypted
hizo pipeline key $N/job -o key
printf canary | hizo pipeline encrypt --pipeline $N/job --name KEY --key key >encrypted
hizo auth issuer put $N --url https://$N.example --keys jwks
bind() { hizo auth binding put $N/$N --issuer $N --workload $N --match kubernetes.io.namespace=ml; }
bind
login() { hizo login --workload-token jwt --token-file token; }
`

const revocationAgent = `
pipeline: true
variables: {KEY: %[1]q}
files: [{path: rendered, template: '{{variable "PW"}}'}]
cache: {file: state/cache, key_file: keys/key}
socket: {path: s, allow: [{user: "%[2]d", variables: ["*"], secrets: ["*"]}]}
vault_api: {socket: v}
aws: {listen: "127.0.0.1:0", secret: %[3]s/db, token_file: aws}
connect: [{upstream: %[3]s/api, listen: "127.0.0.1:0", env_file: api.env}]
`

// Every way of revoking access must stop every part of `hizo agent` and `hizo run --watch` that
// holds a copy of the secret, such as files, the cache and the socket.
func TestRevocationReachesEveryHolder_Slow(t *testing.T) {
	c := apitest.Start(t, apitest.Options{})
	const (
		variables = "variable file cache secret-file"
		all       = variables + " on-demand vault aws broker stream"
	)
	tests := map[string]struct {
		revoke, restore string
		reaches         string // the holders that must stop serving; the others must go on
		login           string // "jwt" can log in again, "token" and "user" have only a token file
	}{
		"disable": {"hizo workload disable $N/$N", "hizo workload enable $N/$N", all, "jwt"},
		"stop":    {"hizo workload stop $N/$N || [ $? = 2 ] # values are left to rotate", "", all, "jwt"},
		"binding": {"hizo auth binding delete $N/$N --yes", "bind", all, "jwt"},
		"issuer":  {"hizo auth issuer delete $N --yes", "", all, "jwt"},
		"identity": {
			"hizo pipeline disallow $N/job workload/$N/$N", "hizo pipeline allow $N/job workload/$N/$N", all, "jwt",
		},
		"pipeline": {"hizo pipeline delete $N/job --yes", "", all, "jwt"},
		"grant": { // the cache stays, with the remaining variables
			`hizo pipeline env unset $N/job PW "hizo://$N/db#*" API`, "grant",
			strings.Replace(all, " cache", "", 1), "jwt",
		},
		"forbid": {
			`echo "permit (principal == Hizo::Workload::\"$N/$N\", action == Hizo::Action::\"watch\", resource);
			forbid (principal == Hizo::Workload::\"$N/$N\", action == Hizo::Action::\"inject\", resource);" |
			hizo policy put $N -`, "hizo policy delete $N --yes", all, "jwt",
		},
		"delete":    {"hizo secret delete $N/db", "hizo secret undelete $N/db --version 1", all, "jwt"},
		"destroy":   {"hizo secret destroy o$N/old --version 1 --yes", "", variables, "jwt"},
		"share":     {"share remove", "share add", variables, "jwt"},
		"encrypted": {"hizo pipeline revoke-encrypted $N/job - <encrypted", "", variables, "jwt"},
		"disallow": {
			"hizo pipeline disallow $N/job user/$N", "hizo pipeline allow $N/job user/$N", "secret-file", "user",
		},
		"user":  {"hizo user disable $N", "", "secret-file", "user"},
		"token": {"hizo auth token revoke workload/$N/$N", "login", all, "token"},
	}
	issuer := issuertest.New(t)
	var running sync.WaitGroup         // the subtests mostly wait
	starting := make(chan struct{}, 3) // but each one starts many processes during its setup
	for n, tt := range tests {
		running.Go(func() {
			t.Run(n, func(t *testing.T) {
				h := func() *holders {
					starting <- struct{}{}
					defer func() { <-starting }()
					return startHolders(t, c, issuer, "r-"+n, tt.login)
				}()
				h.shell(tt.revoke)
				h.awaitStopped(tt.reaches)
				if tt.restore != "" {
					h.shell(tt.restore)
					h.awaitStopped("")
				}
			})
		})
	}
	running.Wait()

	t.Run("new login and outage", func(t *testing.T) {
		h := startHolders(t, c, issuer, "r-outage", "jwt")
		h.shell("hizo auth token revoke workload/$N/$N")
		h.shell("hizo secret put $N/db password=canary2 access_key_id=id secret_access_key=canary")
		h.await("the new value", func() bool { return h.read("rendered") == "canary2" && h.secretFile() == "canary2" })
		for _, n := range c.Nodes {
			c.Kill(n)
		}
		h.await("the outage", func() bool { return !h.holders["on-demand"]() })
		for _, n := range strings.Fields(variables) {
			if !h.holders[n]() {
				t.Errorf("%s stopped during an outage", n)
			}
		}
		if log := h.read("log"); strings.Contains(log, "the values were denied") {
			t.Errorf("there was a gap: %s", log)
		}
	})
}

// holders is a running agent and a running `hizo run --watch` that share one identity. It tracks
// each place where they hold or serve a secret value.
type holders struct {
	t       *testing.T
	dir     string
	env     []string
	holders map[string]func() bool // each function reports whether the holder serves the value
}

func startHolders(t *testing.T, c *apitest.Cluster, issuer *issuertest.Issuer, name, how string) *holders {
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stream" {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
		fmt.Fprint(w, "authorized: ", strings.Contains(r.Header.Get("Authorization"), "canary"))
	}))
	t.Cleanup(upstream.Close)
	dir, err := os.MkdirTemp("", "hizo") // the path of t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	h := &holders{t: t, dir: dir}
	h.env = append(newWrapped(t, c, c.Engineer.Token).env, "N="+name, "UPSTREAM="+upstream.URL)
	h.write("jwks", string(issuer.JWKS()))
	h.write("jwt", issuer.Kubernetes(fmt.Sprintf("%s%x", hizov1.AudiencePrefix, c.ID),
		map[string]any{"iss": "https://" + name + ".example"}))
	h.shell("mkdir state keys" + revocationSetup)
	login := "--token-file=token"
	switch how {
	case "jwt":
		login = "--workload-token=jwt"
	case "token":
		h.shell("login")
	case "user":
		h.write("token", c.User(name).Token)
		h.shell("hizo pipeline allow $N/job user/$N")
	}
	encrypted, run := strings.TrimSpace(h.read("encrypted")), []string{"run", login, "--watch", "--splay", "0s"}
	if how == "user" {
		run = append(run, "--pipeline", name+"/job")
	}
	h.start(append(run, "--env", "KEY="+encrypted, "--env", "OLD=hizo://o"+name+"/old#password@1",
		"--secret-file", "F=hizo://"+name+"/db#password", "--", "sh", "-c", `printf %s "$F" >path; exec sleep 600`)...)
	h.holders = map[string]func() bool{"secret-file": func() bool { return h.secretFile() != "" }}
	if h.awaitStopped(""); how == "user" { // only a workload can run an agent
		return h
	}
	h.write("agent.yaml", fmt.Sprintf(revocationAgent, encrypted, os.Getuid(), name))
	h.start("agent", login, "--config", "agent.yaml")

	serves := func(socket, url, token string) bool { return strings.Contains(h.get(socket, url, token), "canary") }
	broker := func(path string) (socket, url, token string) {
		return "", h.find("api.env", `URL='(.*)'`) + path, "Bearer " + h.find("api.env", `PASS='(.*)'`)
	}
	h.holders = map[string]func() bool{
		"variable":  func() bool { return serves("s", "http://agent/v1/values/PW", "") },
		"on-demand": func() bool { return serves("s", "http://agent/v1/secrets/"+name+"/db", "") },
		"vault":     func() bool { return serves("v", "http://localhost/v1/"+name+"/data/db", "") },
		"aws": func() bool {
			return serves("", "http://"+h.find("log", `SDKs is ready" address=(\S+)`), h.read("aws"))
		},
		"file":        func() bool { return h.read("rendered") != "" },
		"cache":       func() bool { return h.read("state/cache") != "" },
		"secret-file": h.holders["secret-file"],
		"broker":      func() bool { return h.get(broker("/")) == "authorized: true" },
	}
	h.awaitStopped("")
	stream, ended := h.open(broker("/stream")), make(chan struct{})
	if stream == nil || stream.StatusCode != http.StatusOK {
		t.Fatalf("no stream: %v", stream)
	}
	go func() {
		defer close(ended)
		defer stream.Body.Close()
		_, _ = io.Copy(io.Discard, stream.Body)
	}()
	h.holders["stream"] = func() bool {
		select {
		case <-ended:
			return false
		default:
			return true
		}
	}
	return h
}

// awaitStopped waits until the holders listed in `names` have stopped serving the value, and all
// other holders still serve it. Later calls no longer check the "stream" holder, because a closed
// stream stays closed.
func (h *holders) awaitStopped(names string) {
	h.t.Helper()
	for n, serves := range h.holders {
		want := !strings.Contains(" "+names+" ", " "+n+" ")
		h.await(fmt.Sprintf("%s serves: %t", n, want), func() bool { return serves() == want })
	}
	delete(h.holders, "stream")
}

func (h *holders) await(what string, holds func() bool) {
	h.t.Helper()
	for end := time.Now().Add(2 * time.Minute); !holds(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			h.t.Fatalf("in vain: %s\n%s", what, h.read("log"))
		}
	}
}

// shell runs a script as a SecurityEngineer. It may use the functions of revocationSetup.
func (h *holders) shell(script string) {
	h.t.Helper()
	cmd := hizoIn(h.t, h.env)
	functions := regexp.MustCompile(`(?m)^\w+\(\) .*\n`).FindAllString(revocationSetup, -1)
	cmd.Path, cmd.Args, cmd.Dir = "/bin/sh", []string{"sh", "-ec", strings.Join(functions, "") + script}, h.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		h.t.Fatalf("%v: %s", err, out)
	}
}

// start runs hizo until the test ends, with its messages in the file "log".
func (h *holders) start(args ...string) {
	log, err := os.OpenFile(filepath.Join(h.dir, "log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		h.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command("hizo", args...)
	cmd.Env, cmd.Dir, cmd.Stderr = append(os.Environ(), h.env...), h.dir, log
	if err := cmd.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
}

func (h *holders) write(file, text string) {
	if err := os.WriteFile(filepath.Join(h.dir, file), []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
}

// read returns the content of a file, or "" if it does not exist.
func (h *holders) read(file string) string {
	b, _ := os.ReadFile(filepath.Join(h.dir, file))
	return string(b)
}

func (h *holders) secretFile() string {
	b, _ := os.ReadFile(h.read("path"))
	return string(b)
}

// find returns the first submatch of pattern in a file, or "".
func (h *holders) find(file, pattern string) string {
	return append(regexp.MustCompile(pattern).FindStringSubmatch(h.read(file)), "", "")[1]
}

// open sends a GET, over the Unix socket if one is named. It returns nil if there is no response.
func (h *holders) open(socket, url, token string) *http.Response {
	transport := &http.Transport{DisableKeepAlives: true}
	if socket != "" {
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(h.dir, socket))
		}
	}
	req, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, url, nil)
	if err != nil {
		return nil
	}
	req.Header.Set("Authorization", token)
	resp, _ := transport.RoundTrip(req)
	return resp
}

// get returns the body of a response, or "".
func (h *holders) get(socket, url, token string) string {
	resp := h.open(socket, url, token)
	if resp == nil {
		return ""
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return string(body)
}
