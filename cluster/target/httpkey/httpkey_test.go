package httpkey_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/httpkey"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// These tests cover what a service description must not be able to do. The tests against real
// services are in cluster/rotate/topology_httpkey_test.go.

const ownDescription = `
url: https://service.example
accounts: [a, b]
admin: {Basic: "{admin.username}:{admin.password}"}
make: {do: "PUT /users/{new.username}?for={new.username}", json: {keys: ["{new.password}"], days: 90}}
proof: {do: GET /me, headers: {X-Key: "{key.password}"}, ok: ["200"], rejected: ["401 /errors/0=wrong"]}
end: {do: "DELETE /users/{old.username}/key"}
`

func TestDescriptionsAreChecked(t *testing.T) {
	to := httpkey.New(target.Guard{})
	for description, accounts := range map[string]string{
		"gitea": "", "jupyterhub": "", "weaviate": "a,b", "rabbitmq": "a,b", "etcd": "a,b",
		"mlflow": "a,b", "airflow": "a,b", "openai": "",
		"# mine\n---" + ownDescription: "",
	} {
		if err := to.Check(map[string]string{
			"description": description, "url": "https://service.example", "accounts": accounts,
		}); err != nil {
			t.Errorf("%s: %v", description, err)
		}
	}
	for _, c := range []struct{ from, to, want string }{
		{ownDescription, "mine.yaml", "airflow, etcd, gitea, jupyterhub, mlflow, openai, rabbitmq, weaviate, or give a file"},
		{"https://", "http://", "option url"},
		{"https://", "https://me:pass@", "option url"},
		{"service.example", "service.example/{admin.password}", "option url"},
		{"service.example", "169.254.169.254", "rejected by this node"},
		{"GET /me", "GET https://other.example/me", "METHOD /path"},
		{"GET /me", "GET .other.example/me", "METHOD /path"},
		{"GET /me", "CONNECT /me", "METHOD /path"},
		{"for={new.username}", "for={new.password}", "URLs are logged"},
		{"for={new.username}", "for={login.id}", "URLs are logged"},
		{"90}", "90}, take: {new.password: /key, new.id: /key}", "ids appear in URLs"},
		{"90}", "90}, take: {new.username: /key}", "can't be taken"},
		{"90}", "90}, take: {new.password: key}", "JSON pointers"},
		{"X-Key", "host", "can't be set"},
		{"{admin.username}:{admin.password}", "root:pass", "stored in the clear"},
		{"{key.password}", "{admin.password}", "unknown placeholder {admin.password}"},
		{"{key.password}", "x", "proof must send"},
		{"{new.password}", "{random}", "make must send"},
		{"{old.username}", "{now.username}", "end {old.username}"},
		{`["200"]`, `["fine"]`, "neither the form"},
		{"[a, b]", "[a]", "two accounts alternate"},
		{"[a, b]", "[&x a, *x]", "without anchors"},
		{"end:", "---\nend:", "one document"},
		{"end:", "if:", `unknown field "if"`},
		{"end:", "#", "are needed"},
		{"end:", "left: {do: GET /keys, name: /name, id: /id}\nend:", "with left"},
	} {
		err := to.Check(map[string]string{"description": strings.Replace(ownDescription, c.from, c.to, 1)})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %s: %v, want %q", c.to, err, c.want)
		}
	}
}

// respondWith starts a service that always sends the given response. It returns an attempt that
// targets the service, and a channel of the requests received.
func respondWith(t *testing.T, status int, body string) (target.Attempt, chan string) {
	requests := make(chan string, 20)
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sent, _ := io.ReadAll(r.Body)
		requests <- fmt.Sprintf("%s %s %s", r.Method, r.RequestURI, sent)
		w.Header().Set("Location", "/elsewhere")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(s.Close)
	return target.Attempt{
		Config: map[string]string{"description": ownDescription, "url": s.URL, "ca": targettest.Certificate(s)},
		Admin:  targettest.Login("root", "root-password"), New: targettest.Login("b", "new-password"),
	}, requests
}

func TestValuesDoNotChangeTheFormOfARequest(t *testing.T) {
	to := httpkey.New(targettest.Loopback)
	a, requests := respondWith(t, 200, "")
	a.New = targettest.Login("a/b ?&=#", `"],"x":["{admin.password}`)
	if err := to.Apply(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	want := `PUT /users/a%2Fb%20%3F%26%3D%23?for=a%2Fb%20%3F%26%3D%23 {"days":90,"keys":["\"],\"x\":[\"{admin.password}"]}`
	if got := <-requests; got != want {
		t.Errorf("sent %s\nwant %s", got, want)
	}
	for _, name := range []string{"", ".", "..", "a/../b", "a\nb", "\xff", "new-password"} {
		a.New = targettest.Login(name, "new-password")
		if err := to.Apply(t.Context(), a); !errors.Is(err, target.ErrPermanent) || len(requests) > 0 {
			t.Fatalf("the name %q: %v, %d requests", name, err, len(requests))
		}
	}
}

func TestResponsesAreNeitherShownNorFollowed(t *testing.T) {
	to := httpkey.New(targettest.Loopback)
	for _, c := range []struct {
		status   int
		body     string
		rejected bool
	}{
		{401, `{"errors":["wrong","canary"]}`, true},
		{401, `{"errors":["canary"]}`, false},
		{503, "canary", false},
		{307, "canary", false},
		{200, strings.Repeat("canary", 1<<18), false},
	} {
		a, requests := respondWith(t, c.status, c.body)
		made, proven := to.Apply(t.Context(), a), to.Verify(t.Context(), a)
		if made == nil || proven == nil || errors.Is(proven, target.ErrRejected) != c.rejected || len(requests) != 2 ||
			strings.Contains(fmt.Sprint(made, proven), "canary") {
			t.Errorf("%d %.30s: %v; %v; %d requests", c.status, c.body, made, proven, len(requests))
		}
	}
}

func TestDescriptionsReachNoGuardedAddress(t *testing.T) {
	a, requests := respondWith(t, 200, "")
	a.Config = targettest.With(a.Config, "url", strings.Replace(a.Config["url"], "127.0.0.1", "localhost", 1),
		"server_name", "example.com")
	err := httpkey.New(target.Guard{}).Apply(t.Context(), a)
	if err == nil || !strings.Contains(err.Error(), "webhook_allow") || len(requests) > 0 {
		t.Fatalf("%v, %d requests", err, len(requests))
	}
}

func TestDryRunFindsAProofThatAcceptsAnyKey(t *testing.T) {
	a, requests := respondWith(t, 200, "")
	a.Old, a.New = a.New, nil
	found := httpkey.New(targettest.Loopback).(target.DryRunner).DryRun(t.Context(), a).Findings
	if !slices.ContainsFunc(found, func(f target.Finding) bool {
		return f.Result == target.Failed && strings.Contains(f.Text, "proves nothing")
	}) {
		t.Errorf("found %v", found)
	}
	for len(requests) > 0 {
		if request := <-requests; !strings.HasPrefix(request, "GET ") {
			t.Errorf("the dry run sent %s", request)
		}
	}
}

func TestValuesFromAResponseAreBounded(t *testing.T) {
	a, _ := respondWith(t, 200, `{"a":"`+strings.Repeat("x", 200<<10)+`"}`)
	a.Config["description"] += "login: {do: POST /login, take: {login.one: /a, login.two: /a}}\n"
	err := httpkey.New(targettest.Loopback).Apply(t.Context(), a)
	if !errors.Is(err, target.ErrPermanent) || !strings.Contains(err.Error(), "exceed 256 KiB") {
		t.Errorf("got %v", err)
	}
}

func TestValuesInARequestAreBounded(t *testing.T) {
	for repeats, ok := range map[int]bool{3: true, 4: false} { // with the other values, 4 are just too many
		a, requests := respondWith(t, 200, "")
		a.Config["description"] = strings.Replace(ownDescription, `"{new.password}"`,
			`"`+strings.Repeat("{new.password}", repeats)+`"`, 1)
		a.New = targettest.Login("b", strings.Repeat("x", 64<<10))
		err := httpkey.New(targettest.Loopback).Apply(t.Context(), a)
		if (len(requests) == 1) != ok || (err == nil) != ok ||
			!ok && !(errors.Is(err, target.ErrPermanent) && strings.Contains(err.Error(), "placeholders exceed")) {
			t.Errorf("%d placeholders: %v, %d requests", repeats, err, len(requests))
		}
	}
}
