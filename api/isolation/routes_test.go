package isolation

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/api/observe"
	"github.com/hizo/hizo/api/proxy"
)

// httpServers lists each source file that serves HTTP, and says where the scopes of its routes are
// declared.
var httpServers = map[string]string{
	"api/server/port.go":                        "table_test.go",
	"api/observe/server.go":                     "monitoringRoutes",
	"api/proxy/http.go":                         "proxyRoutes",
	"api/web/internal/frame/frame.go":           "api/web/team_test.go",
	"api/vaultapi/vaultapi.go":                  "api/vaultapi/team_test.go",
	"cmd/hizo/internal/agent/listener.go":       "cmd/hizo/internal/agent/team_linux_test.go",
	"cmd/hizo/internal/agent/run.go":            "cmd/hizo/testdata/cluster/socket-vaults.txt",
	"cmd/hizo/internal/agent/socket.go":         "cmd/hizo/internal/agent/team_linux_test.go",
	"cmd/hizo/internal/agent/socket_secrets.go": "cmd/hizo/internal/agent/team_linux_test.go",
	"cmd/hizo/internal/agentvault/handler.go":   "cmd/hizo/internal/agent/team_linux_test.go",
	"cmd/hizo/internal/gateway/gateway.go":      "cmd/hizo/internal/gateway/gateway_test.go",
	"cmd/hizo/internal/runsocket/observe.go":    "none: forwards to the socket of the enclosing run, and has no login",
	"cmd/hizod/pgbouncer.go":                    "none: runs next to one PgBouncer, and has no access to the cluster",
	"cluster/target/postgres/pgbouncer.go":      "none: runs next to one PgBouncer, and has no access to the cluster",
}

// monitoringRoutes are public. Their responses must name nothing that belongs to a team. Each value
// is a text that shows that the response is complete.
var monitoringRoutes = map[string]string{
	"GET /healthz": `"alive"`,
	"GET /readyz":  `"ready"`,
	"GET /metrics": "LeaseService/Issue",
}

// proxyRoutes has an entry for each protocol of the credential proxy. The scope of a proxy is one
// run: it needs the run's pass, and gets the credential with the run's token from the
// UpstreamService, which vaultRows covers.
var proxyRoutes = map[string]struct {
	options map[string]string
	request func(ctx context.Context, conn net.Conn, pass string)
}{
	"http": {
		map[string]string{"url": "https://api.example", "allow": "GET /**"},
		func(_ context.Context, conn net.Conn, pass string) {
			fmt.Fprintf(conn, "GET /team-b/db HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\n\r\n", pass)
			_, _ = io.Copy(io.Discard, conn)
		},
	},
	"postgresql": {
		map[string]string{"host": "db.example", "database": "iris"},
		func(ctx context.Context, conn net.Conn, pass string) {
			config := must(pgconn.ParseConfig("postgres://job@127.0.0.1/iris?sslmode=disable"))
			config.Password = pass
			config.DialFunc = func(context.Context, string, string) (net.Conn, error) { return conn, nil }
			_, _ = pgconn.ConnectConfig(ctx, config) // fails, because the proxy gets no credential
		},
	},
}

func TestEveryHTTPServerHasAScope(t *testing.T) {
	serves := regexp.MustCompile(
		`http\.(Server\{|ListenAndServe|NewServeMux)| http\.Serve\(|\) ServeHTTP\(|mux\.Handle`)
	route := regexp.MustCompile(`\.Handle(?:Func)?\("?([^",]+)`)
	var files, routes []string
	root := os.DirFS("../..")
	for _, layer := range []string{"api", "cluster", "cmd", "transport"} {
		err := fs.WalkDir(root, layer, func(path string, _ fs.DirEntry, err error) error {
			if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "test/") {
				return err
			}
			source := must(fs.ReadFile(root, path))
			if strings.Contains(string(source), `"net/http"`) && serves.Match(source) {
				files = append(files, path)
			}
			if strings.HasPrefix(path, "api/observe/") {
				for _, match := range route.FindAllSubmatch(source, -1) {
					routes = append(routes, string(match[1]))
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for table, lists := range map[string][2][]string{
		"httpServers":      {files, slices.Sorted(maps.Keys(httpServers))},
		"monitoringRoutes": {routes, slices.Sorted(maps.Keys(monitoringRoutes))},
		"proxyRoutes":      {proxy.Kinds(), slices.Sorted(maps.Keys(proxyRoutes))},
	} {
		if slices.Sort(lists[0]); !slices.Equal(lists[0], lists[1]) {
			t.Errorf("declare each scope in %s:\nfound    %q\ndeclared %q", table, lists[0], lists[1])
		}
	}
}

// checkMonitoringRoutes checks that monitoringRoutes show no name, address or value of a team.
// Simulated time stands still while it runs, because it opens a real listener.
func (l *lab) checkMonitoringRoutes() {
	node := l.Nodes[0]
	s := must(observe.Listen(observe.Config{Listen: "127.0.0.1:0", Node: node.ID}))
	defer s.Close()
	s.Attach(node.Node, prometheus.Gatherers{node.Metrics, l.Server(node.ID).Metrics})
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	ofATeam := regexp.MustCompile(`.*(team-[abc]|10\.0\.0\.|` + valuePrefix + `|"(db|tmp|p|job)").*`)
	for route, want := range monitoringRoutes {
		verb, path, _ := strings.Cut(route, " ")
		resp := must(client.Do(must(http.NewRequestWithContext(l.t.Context(), verb, "http://"+s.Addr()+path, nil))))
		body := string(must(io.ReadAll(resp.Body)))
		if resp.Body.Close(); !strings.Contains(body, want) {
			l.t.Errorf("%s: %s is missing from %s", route, want, body)
		}
		if line := ofATeam.FindString(body); line != "" {
			l.t.Errorf("leak: %s shows %s", route, line)
		}
	}
}

// noCredential is a proxy.Source that records whether the proxy has asked for the credential.
type noCredential struct {
	proxy.Source
	asked bool
}

func (s *noCredential) Acquire(context.Context, *proxy.Credential) (*proxy.Credential, error) {
	s.asked = true
	return nil, errors.New("no credential")
}

func TestProxyServesOnlyItsOwnRun(t *testing.T) {
	for kind, route := range proxyRoutes {
		protocol := must(proxy.New(kind, route.options))
		for pass, want := range map[string]bool{"pass-of-team-b": true, "pass-of-team-a": false, "": false} {
			ours, theirs := net.Pipe()
			go func() {
				defer theirs.Close()
				route.request(t.Context(), theirs, pass)
			}()
			source := &noCredential{}
			err := protocol.Serve(t.Context(), ours, proxy.Job{Pass: "pass-of-team-b", Source: source})
			if source.asked != want {
				t.Errorf("%s with the pass %q: uses the credential: %t (%v)", kind, pass, source.asked, err)
			}
		}
	}
}
