package api_test

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/testenv"
)

const (
	putPath    = hizov1.SecretService_Put_FullMethodName
	revealPath = hizov1.SecretService_Reveal_FullMethodName
	whoPath    = hizov1.AuthService_WhoAmI_FullMethodName
)

// web is an HTTP client of one node.
type web struct {
	t     *testing.T
	c     *apitest.Cluster
	node  string // node to connect to; defaults to the leader
	from  string // source address; empty means any
	token string
	h2    bool
}

func (w web) addr() string { return w.c.Addr(cmp.Or(w.node, w.c.Leader().ID)) }

func (w web) tls(protos ...string) *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(w.c.CA)
	return &tls.Config{RootCAs: roots, ServerName: hizov1.ServerName, NextProtos: protos}
}

func (w web) dialer() *net.Dialer {
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(w.from)}}
}

func (w web) client() *http.Client {
	transport := &http.Transport{TLSClientConfig: w.tls(), ForceAttemptHTTP2: w.h2, DialContext: w.dialer().DialContext}
	w.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: 30 * time.Second}
}

func (w web) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// open sends a request. The headers argument alternates names and values.
func (w web) open(verb, path string, body io.Reader, headers ...string) *http.Response {
	w.t.Helper()
	req, err := http.NewRequestWithContext(w.t.Context(), verb, "https://"+w.addr()+path, body)
	w.must(err)
	headers = append([]string{"Content-Type", "application/json", "Authorization", "Bearer " + w.token}, headers...)
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := w.client().Do(req)
	w.must(err)
	if resp.ProtoMajor == 2 != w.h2 || resp.Header.Get("Cache-Control") != "no-store" || resp.Uncompressed {
		w.t.Errorf("%s: %s, compressed: %t, %v", path, resp.Proto, resp.Uncompressed, resp.Header)
	}
	return resp
}

// webResponse is a JSON response.
type webResponse struct {
	*http.Response
	t    *testing.T
	text string
	json any
}

func (w web) read(resp *http.Response) webResponse {
	w.t.Helper()
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	w.must(err)
	a := webResponse{Response: resp, t: w.t, text: string(b)}
	if err := json.Unmarshal(b, &a.json); err != nil || resp.Header.Get("Content-Type") != "application/json" {
		w.t.Fatalf("%s is no JSON: %v, %q", resp.Status, resp.Header, b)
	}
	return a
}

func (w web) post(path, body string, headers ...string) webResponse {
	w.t.Helper()
	return w.read(w.open("POST", path, strings.NewReader(body), headers...))
}

func (w web) get(path string, headers ...string) webResponse {
	w.t.Helper()
	return w.read(w.open("GET", path, nil, headers...))
}

// dig follows a path of keys and indexes into decoded JSON. It returns nil if the path does not
// exist.
func dig(v any, steps ...string) any {
	for _, step := range steps {
		object, _ := v.(map[string]any)
		list, _ := v.([]any)
		v = object[step]
		if i, err := strconv.Atoi(step); err == nil && i < len(list) {
			v = list[i]
		}
	}
	return v
}

const reasonAt = "details.0.debug.reason"

func (a webResponse) at(path string) string {
	return fmt.Sprint(dig(a.json, strings.Split(path, ".")...))
}

// is checks the HTTP status and the JSON body. The values argument alternates JSON paths and
// expected values.
func (a webResponse) is(status int, values ...string) webResponse {
	a.t.Helper()
	ok := a.StatusCode == status
	for i := 0; i < len(values); i += 2 {
		ok = ok && a.at(values[i]) == values[i+1]
	}
	if !ok {
		a.t.Errorf("want %d with %q, got %d: %.500s", status, values, a.StatusCode, a.text)
	}
	return a
}

// mountWriter installs a test HTTP handler as c.Vault. The handler stores the request body twice
// with the same request ID, and reports what it observed.
func mountWriter(c *api.Config) {
	c.Vault = func(conn grpc.ClientConnInterface) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			ctx := metadata.AppendToOutgoingContext(r.Context(), hizov1.MetaRequestID, client.NewRequestID())
			req := &hizov1.PutRequest{
				Vault: r.URL.Query().Get("vault"), Path: "mounted", Fields: map[string][]byte{"f": body},
			}
			_, _ = hizov1.NewSecretServiceClient(conn).Put(ctx, req)
			out, err := hizov1.NewSecretServiceClient(conn).Put(ctx, req)
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(map[string]any{
				"path": r.URL.EscapedPath(), "version": out.GetVersion(), "reason": reasonOf(err),
			})
		})
	}
}

func TestHTTP_Slow(t *testing.T) {
	t.Parallel()
	opts := alone(api.Limits{Heartbeat: 50 * time.Millisecond})
	opts.Configure = mountWriter
	c := apitest.Start(t, opts)
	for name, test := range map[string]func(w web, vault string){
		"text": httpKeepsText, "mistakes": httpNamesMistakes, "gate": httpPassesTheGate, "sizes": httpLimitsSizes,
		"mount":  httpMounts,
		"events": httpEvents, "poll": httpPolls, "streams": httpStreams,
	} {
		for _, version := range []string{"1", "2"} {
			c.Vault(name + version)
			t.Run(name+version, func(t *testing.T) {
				test(web{t: t, c: c, token: c.Engineer.Token, h2: version == "2"}, name+version)
			})
		}
	}
	for name, test := range map[string]func(web){
		"openapi": httpFitsOpenAPI, "curl": httpExamples, "grpc": httpTakesGRPC, "smuggling": httpRejectsSmuggling,
		"empty": httpAwaitsNoEmptyBody, "large": httpDecodesLargeBodiesAfterLogin,
	} {
		t.Run(name, func(t *testing.T) { test(web{t: t, c: c, token: c.Engineer.Token}) })
	}
}

// aboutDB returns a JSON request for the secret db, with the given extra members.
func aboutDB(vault string, members ...string) string {
	return "{" + strings.Join(append([]string{`"vault":"` + vault + `"`, `"path":"db"`}, members...), ",") + "}"
}

func httpKeepsText(w web, vault string) {
	w.post(putPath, aboutDB(vault, `"text":{"a":"hunter2","b":"hunter22","c":"ü\"\n\u0000","d":""}`,
		`"fields":{"raw":"/w=="}`)).is(200)
	a := w.post(revealPath, aboutDB(vault)).is(200, "text.a", "hunter2", "text.b", "hunter22", "text.c",
		"ü\"\n\x00", "text.d", "",
		"text.raw", "<nil>", "fields.raw", "/w==", "fields.a", "aHVudGVyMg==", "jsonFields", "[]")
	if _, ok := dig(a.json, "createdUnix").(string); !ok {
		w.t.Errorf("a number of 64 bits is no string: %s", a.text)
	}
	w.post(hizov1.SecretService_Update_FullMethodName, aboutDB(vault, `"set":{"a":"hunter2"}`)).is(400)
	w.post(hizov1.SecretService_Update_FullMethodName, aboutDB(vault, `"text":{"a":"hunter3"}`)).is(200)
	w.post(revealPath, aboutDB(vault)).is(200, "text.a", "hunter3", "text.b", "hunter22")
	w.post(hizov1.SecretService_List_FullMethodName, `{"vault":"`+vault+`"}`).is(200, "more", "false")

	user := `{"name":"` + vault + `",`
	w.post(hizov1.IdentityService_CreateUser_FullMethodName, user+`"password":"correcthorsebatterystaple42"}`).is(400)
	w.post(hizov1.IdentityService_CreateUser_FullMethodName, user+`"passwordText":"`+apitest.Password+`"}`).is(200)
	w.token = w.c.Login(vault).Token
	w.post(hizov1.IdentityService_SetPassword_FullMethodName,
		user+`"passwordText":"another long password","currentText":"`+apitest.Password+`"}`).is(200)
	w.post(hizov1.AuthService_Login_FullMethodName,
		`{"user":"`+vault+`","passwordText":"another long password"}`).is(200)
}

func httpNamesMistakes(w web, vault string) {
	counted := func() uint64 {
		labels := map[string]string{"method": putPath[1:], "code": codes.InvalidArgument.String()}
		return uint64(clustertest.Metric(w.t, w.c.Server(w.c.Leader().ID).Metrics, "hizo_requests_total", labels))
	}
	const good = `"text":{"p":"hunter2"}`
	for members, want := range map[string]string{
		`"fields":{"p":"hunter2"}`:             "`text`",
		`"fields":{"p":"hunter2="}`:            "`text`",
		`"fields":{"p":"hunter2!"}`:            "`text`",
		`"feilds":{"p":"hunter2"}`:             `unknown field "feilds" (line 1:`,
		good + `,"cass":7`:                     `unknown field "cass"`,
		good + `,"cas":"hunter2"`:              "wrong type of cas",
		good + `,"path":"hunter2"`:             `duplicate name "path"`,
		good + `,"fields":{"p":""}`:            "as text and as bytes",
		good + `} {"hunter2":1`:                "not a JSON object",
		`"text":{"p":"hunter2","p":"hunter3"}`: "duplicate name",
		`"text":"hunter2"`:                     "not a JSON object",
		`"text":{"p":hunter2}`:                 "not a JSON object",
		`"text":{"p":"hunter` + "\xff" + `"}`:  "not a JSON object",
	} {
		for _, media := range []string{"application/json", "application/json; charset=UTF-8"} {
			before := counted()
			a := w.post(putPath, aboutDB(vault, members), "Content-Type", media).is(400, reasonAt, hizov1.ReasonInvalid)
			if !strings.Contains(a.at("message"), want) || strings.Contains(a.text, "hunter") || counted() != before+1 {
				w.t.Errorf("%s: counted %d times: %s", members, counted()-before, a.text)
			}
		}
	}
	body := aboutDB(vault, good)
	for _, media := range []string{
		"", "application/x-www-form-urlencoded", "text/plain", "application/json; charset=latin1",
		"application/connect+json",
	} {
		w.post(putPath, body, "Content-Type", media).is(415, reasonAt, hizov1.ReasonInvalid)
	}
	for _, path := range []string{
		"/", "/x/.." + putPath, "/" + putPath, putPath + "/", "/hizo.v1.SecretService%2FPut",
	} {
		w.post(path, body).is(404, "code", "unimplemented")
	}
	w.get(putPath).is(405)
	w.post(putPath, body, "Content-Encoding", "gzip").is(501)
	w.post(putPath, body, "Connect-Timeout-Ms", "0").is(504)
	w.post(revealPath, aboutDB(vault)).is(404, reasonAt, hizov1.ReasonNotFound) // nothing was stored
}

func httpPassesTheGate(w web, vault string) {
	body := aboutDB(vault, `"cas":0`, `"text":{"p":"x"}`)
	id := w.post(putPath, body).is(200, "version", "1").Header.Get(hizov1.MetaRequestID)
	w.post(putPath, body, hizov1.MetaRequestID, id).is(200, "version", "1")
	w.post(putPath, body).is(400, reasonAt, hizov1.ReasonConflict, "details.0.debug.metadata.current_version", "1")
	w.from = "127.0.0.9"
	w.post(revealPath, aboutDB(vault), "X-Forwarded-For", "10.0.0.1").is(200)
	w.post(hizov1.AuditService_Search_FullMethodName, `{"action":"reveal","resource":"`+vault+`/db"}`).
		is(200, "records.0.clientAddress", w.from, "records.0.principal", "user/alice")
	w.token = w.c.User(vault).Token
	w.post(revealPath, aboutDB(vault)).is(403, reasonAt, hizov1.ReasonPermissionDenied)
	w.token = ""
	w.post(revealPath, aboutDB(vault), "X-Vault-Token", w.c.Engineer.Token).is(401, reasonAt,
		hizov1.ReasonUnauthenticated)
}

func httpMounts(w web, vault string) {
	token, path := w.token, "/v1/a//../b%2Fc"
	w.post(path+"?vault="+vault, "x").is(200, "path", path, "version", "1")
	w.token = ""
	w.post(path+"?vault="+vault, "x").is(200, "reason", hizov1.ReasonUnauthenticated)
	w.post(path+"?vault="+vault, "x", "X-Vault-Token", token).is(200, "version", "2")
	w.post(path, strings.Repeat("x", 1<<20), "X-Vault-Token", token).is(200, "reason", hizov1.ReasonTooLarge)
}

// A gRPC client that also offers HTTP/1.1 in ALPN, as proxies do, is routed to net/http. A JSON
// client that offers only HTTP/2 is routed to the gRPC server.
func httpTakesGRPC(w web) {
	conn, err := grpc.NewClient(w.addr(), grpc.WithTransportCredentials(credentials.NewTLS(w.tls("h2", "http/1.1"))))
	w.must(err)
	defer conn.Close()
	auth := hizov1.NewAuthServiceClient(conn)
	if who, err := auth.WhoAmI(bearer(w.t.Context(), w.token),
		&hizov1.WhoAmIRequest{}); who.GetPrincipal() != "user/alice" {
		w.t.Errorf("%v, %v", who, err)
	}
	if _, err := auth.WhoAmI(w.t.Context(), &hizov1.WhoAmIRequest{}); reasonOf(err) != hizov1.ReasonUnauthenticated {
		w.t.Errorf("without a token: %v", err)
	}
	// `buf curl` 1.75.0 was observed to offer both HTTP/2 and HTTP/1.1 too. It calls the gRPC
	// reflection service, and keeps the stream open until it gets a response.
	services, err := reflectionpb.NewServerReflectionClient(conn).ServerReflectionInfo(w.t.Context())
	w.must(err)
	if _, err := services.Recv(); status.Code(err) != codes.Unimplemented {
		w.t.Errorf("reflection: %v", err)
	}
	only := &http.Transport{TLSClientConfig: w.tls(), Protocols: new(http.Protocols)}
	only.Protocols.SetHTTP2(true)
	resp, err := (&http.Client{Transport: only}).Post("https://"+w.addr()+whoPath, "application/json", nil)
	w.must(err)
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusUnsupportedMediaType {
		w.t.Errorf("JSON with h2 alone: %s", resp.Status)
	}
}

func httpExamples(w web) {
	testenv.Programs(w.t, "bash", "curl", "jq")
	page, err := os.ReadFile("../docs/reference/http-api.md")
	w.must(err)
	script := "set -eo pipefail\n"
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllSubmatch(page, -1) {
		script += string(block[1])
	}
	ca := filepath.Join(w.t.TempDir(), "ca.pem")
	w.must(os.WriteFile(ca, w.c.CA, 0o600))
	cmd := exec.CommandContext(w.t.Context(), "bash", "-c", script)
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HIZO_CACERT=" + ca, "NODE=" + w.addr(), "PASSWORD=" + apitest.Password,
	}
	if out, err := cmd.CombinedOutput(); err != nil ||
		!regexp.MustCompile(`(?s)hunter2\n.*user/alice\n.*revoked`).Match(out) {
		w.t.Errorf("%v:\n%s", err, out)
	}
}

func TestHTTPAtFollowers(t *testing.T) {
	t.Parallel()
	for _, splice := range []bool{false, true} {
		t.Run(fmt.Sprint("splice=", splice), func(t *testing.T) {
			c := apitest.Start(t, apitest.Options{StableLeader: true, Splice: splice})
			_, others := followers(c)
			for _, h2 := range []bool{false, true} {
				w := web{t: t, c: c, node: others[0].ID, token: c.Engineer.Token, h2: h2}
				if a := w.post(whoPath, "{}"); splice {
					a.is(200, "principal", "user/alice")
				} else {
					a.is(503, reasonAt, hizov1.ReasonNotLeader, "details.0.debug.metadata.leader_addr",
						c.Addr(c.Leader().ID))
				}
				w.get("/v1/sys/health").is(400) // the Vault-compatible API is disabled
			}
			_, responses := web{t: t, c: c, node: others[0].ID}.raw(strings.Repeat("GET / HTTP/1.1\r\nHost: a\r\n\r\n",
				2))
			for range 2 { // the connection stays usable
				web{t: t}.next(responses).is(404)
			}
		})
	}
}
