package agent

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/kv"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/transport/freeport"
)

// The tables hold a valid request for each route of the agent. In a request, {v} is a vault and {s}
// is one of its secrets. A request without {v} is about the agent's own identity.
var (
	socketRoutes = map[string]string{
		"GET /v1/values":                             "GET values",
		"GET /v1/values/{name}":                      "GET values/PW",
		"GET /v1/secrets":                            "GET secrets",
		"GET /v1/secrets/{secret...}":                "GET secrets/{v}/{s}?process=a",
		"POST /v1/decrypt":                           `POST decrypt {"variables":[]}`,
		"GET /v1/processes/{id}":                     "GET processes/b",
		"PUT /v1/processes/{id}/uses/{secret...}":    `PUT processes/a/uses/{v}/db {"version":1}`,
		"DELETE /v1/processes/{id}/uses/{secret...}": "DELETE processes/a/uses/{v}/db",
	}
	vaultRoutes = map[string]string{
		"sys/health": "GET sys/health", "sys/seal-status": "GET sys/seal-status",
		"sys/leader": "GET sys/leader", "sys/init": "GET sys/init",

		"sys/mounts":             "GET sys/mounts",
		wire.MountsPath:          "GET sys/internal/ui/mounts/{v}/{s}",
		"auth/token/create":      "POST auth/token/create",
		"auth/token/lookup-self": "GET auth/token/lookup-self",
		"auth/token/renew-self":  "POST auth/token/renew-self",
		"auth/token/revoke-self": "POST auth/token/revoke-self",
		"GET config":             "GET {v}/config",
		"POST config":            "POST {v}/config {}",
		"GET v1":                 "GET {v}/{s}",
		"LIST v1":                "LIST {v}/folder",
		"GET data":               "GET {v}/data/{s}",
		"POST data":              `POST {v}/data/{s} {"data":{"password":"w"}}`,
		"PATCH data":             `PATCH {v}/data/{s} {"data":{"password":"w"}}`,
		"DELETE data":            "DELETE {v}/data/{s}",
		"POST delete":            `POST {v}/delete/{s} {"versions":[1]}`,
		"POST undelete":          `POST {v}/undelete/{s} {"versions":[1]}`,
		"POST destroy":           `POST {v}/destroy/{s} {"versions":[1]}`,
		"GET metadata":           "GET {v}/metadata/{s}",
		"LIST metadata":          "LIST {v}/metadata/folder",
		"POST metadata":          `POST {v}/metadata/{s} {"custom_metadata":{"a":"b"}}`,
		"PATCH metadata":         `PATCH {v}/metadata/{s} {"custom_metadata":{"a":"b"}}`,
		"DELETE metadata":        "DELETE {v}/metadata/{s}",
	}
	awsRoutes = map[string]string{"aws": "GET {v}"} // the configuration names the secret
)

// inSource returns what a pattern's group matches in the non-test files of a directory.
func inSource(t *testing.T, dir, pattern string) (found []string) {
	files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
	for _, file := range slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") }) {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
			found = append(found, string(match[1]))
		}
	}
	return found
}

func TestEveryRouteHasAScope(t *testing.T) {
	check := func(table map[string]string, routes ...[]string) {
		want := slices.Compact(slices.Sorted(slices.Values(slices.Concat(routes...))))
		if got := slices.Sorted(maps.Keys(table)); !slices.Equal(got, want) {
			t.Errorf("the routes are %q, and the table has %q", want, got)
		}
	}
	check(socketRoutes, inSource(t, ".", `"([A-Z]+ /[^"]*)"`))
	check(vaultRoutes, inSource(t, "../agentvault", `(?:== |Path: )"((?:sys|auth)/[^"]+)"`), kv.Routes(),
		wire.StatusPaths, []string{wire.MountsPath})
	if n := len(inSource(t, ".", `=\s+(newServer)\(`)); n != 5 {
		t.Errorf("the agent has %d HTTP servers, want 3 with tables, that of RunSocket (with socketRoutes) and that of serveDenial", n)
	}
}

// varying matches the parts of a response that differ between equal requests.
var varying = regexp.MustCompile(
	`"(request_id|server_time_utc|creation_time|issue_time|expire_time|ttl|lease_duration)":[^,}]*`)

// sendEveryRoute starts an agent, and returns its responses to the requests for a vault, by route.
func (s *site) sendEveryRoute(vault string, secrets []string) map[string]string {
	listen := freeport.Addr()
	h := s.host(s.workload.Client, fmt.Sprintf(`
variables: {PW: 'hizo://%s#password'}
socket: {path: s, allow: [{user: '%d', secrets: ['*'], variables: [PW]}]}
vault_api: {socket: v, forward_writes: true}
aws: {listen: '%s', secret: %s/s3, token_file: t}`, s.db, os.Getuid(), listen, vault))
	h.soon("GET /v1/values/PW", "200 OK")
	h.worker("a")
	token, err := os.ReadFile(h.cfg.AWS.TokenFile)
	s.must(nil, err)
	responses := map[string]string{}
	send := func(network, addr string, table map[string]string) {
		// In reverse order, a process uses a secret before it releases it.
		for _, route := range slices.Backward(slices.Sorted(maps.Keys(table))) {
			line := strings.NewReplacer("{v}", vault, "{s}", secrets[len(responses)]).Replace(table[route])
			method, rest, _ := strings.Cut(line, " ")
			path, body, _ := strings.Cut(rest, " ")
			conn, err := net.Dial(network, addr)
			s.must(nil, err)
			s.must(fmt.Fprintf(conn, "%s /v1/%s HTTP/1.0\r\nAuthorization: %s\r\nContent-Length: %d\r\n"+
				"Content-Type: application/merge-patch+json\r\n\r\n%s", method, path, token, len(body), body))
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			s.must(nil, err)
			text, err := bufio.NewReader(resp.Body).ReadString('\n') // a process's stream never ends
			if conn.Close(); err != io.EOF {
				s.must(nil, err)
			}
			responses[route] = resp.Status + " " + varying.ReplaceAllString(text, "")
		}
	}
	send("unix", h.cfg.Socket.Path, socketRoutes)
	send("tcp", h.cfg.AWS.Listen, awsRoutes)
	send("unix", h.cfg.VaultAPI.Socket, vaultRoutes)
	return responses
}

// With another team's names, every route responds the same whether or not the secrets exist, and
// changes nothing.
func testTeams(s *site) {
	const theirs = "theirs"
	var policy strings.Builder
	for _, vault := range []string{s.vault, theirs} {
		fmt.Fprintf(&policy, `permit (principal == Hizo::Workload::"%s/job", action, resource in Hizo::Vault::%q);`,
			s.vault, vault)
	}
	s.must(s.Engineer.Policies().PutPolicy(s.t.Context(), &hizov1.PutPolicyRequest{Name: s.vault, Text: policy.String()}))
	s.Team(s.vault, "lena")
	s.Grant("Writer", s.workload.Principal, s.vault)
	routes := maps.Clone(socketRoutes)
	maps.Copy(routes, vaultRoutes)
	maps.Copy(routes, awsRoutes)
	var secrets []string // one for each route
	for i := range len(routes) {
		secrets = append(secrets, fmt.Sprint("folder/s", i))
	}
	fill := func(vault string) {
		for _, path := range secrets {
			s.Put(vault, path, "password", "x")
		}
		s.must(s.Engineer.Secrets().Put(s.t.Context(), &hizov1.PutRequest{
			Vault: vault, Path: "s3", Fields: map[string][]byte{"access_key_id": {'a'}, "secret_access_key": {'b'}},
		}))
	}
	fill(s.vault)

	absent := s.sendEveryRoute(theirs, secrets)
	s.Team(theirs, "theo")
	s.Put(theirs, "db", "password", "x")
	fill(theirs)
	store := s.Leader().Store()
	state := func() (text string) {
		for _, secret := range store.Secrets(theirs, "", "", 1000) {
			metadata, _ := store.Metadata(theirs, secret.Path)
			text += fmt.Sprintln(secret, metadata, store.Consumers(theirs, secret.Path), store.Recipients(theirs, secret.Path).Current.Entries)
		}
		return text
	}
	before := state()
	for route, got := range s.sendEveryRoute(theirs, secrets) {
		if got != absent[route] {
			s.t.Errorf("%s\n present: %s\n  absent: %s", route, got, absent[route])
		}
	}
	if state() != before {
		s.t.Error("the other team's secrets have changed")
	}

	// Each request is valid, because it succeeds with the team's own names. No workload can undelete.
	for route, got := range s.sendEveryRoute(s.vault, secrets) {
		if strings.HasPrefix(got, "20") == (route == "POST undelete") || strings.Contains(got, theirs) {
			s.t.Errorf("%s: %s", route, got)
		}
	}
}
