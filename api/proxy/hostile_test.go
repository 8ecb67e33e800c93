package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

func TestOtherSpellingsPassNoRule(t *testing.T) {
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Authorization")
		fmt.Fprint(w, "served ", r.Header)
	})
	b := startBroker(t, build(t, "http", options), login("job", canary))
	for _, rest := range []string{
		"?a=1;_method=x", "?_method=x" + strings.Repeat("&", 10_001), "?%5FMETHOD=x", "?+.method=x", "?_method[]=x",
		"?$httpMethod=x", "?x-http-method-override=x",
		"/%FF", "/%EF%BC%8E%EF%BC%8E", "/a%EF%BC%8F..", "/a%3F/..", "/..%3Fa", "/a;b/..;c", "/%25u002e%25u002e",
		"/%25c0%25ae%25c0%25ae", "/.%25ff.", "/..%2500", "/%25252525252e", "/a%5C..%5C..", "//a", "/%252Fa", "/..+",
		"/a%3F_method=x", "/a;_method=x", "/a%250d%250aSudo:%20a", "?_m%65thod%=x",
	} {
		equal(t, fmt.Sprintf("%.30s", rest), raw(t, b, "GET /models"+rest, bearer)[:12], "HTTP/1.1 403")
	}
	says(t, raw(t, b, "GET /models/../a", bearer), "segment of dots")
	narrow := startBroker(t, build(t, "http", options, "allow", "GET /runs/*/log, GET /files/*"), login("job", canary))
	for _, path := range []string{
		"/runs/a%EF%BC%8Fb/log", "/runs/a%252Fb/log", "/runs/a%5Cb/log", "/runs/a;/log", "/runs/a%3F/log",
		"/runs/a%23/log", "/runs/a%2500/log", "/runs/a/log;b", "/files/;a", "/files/%20", "/files/a;%2Fb",
	} {
		equal(t, path, raw(t, narrow, "GET "+path, bearer)[:12], "HTTP/1.1 403")
	}
	for _, path := range []string{"/files/top%205%25.csv", "/files/a;b.txt", "/runs/5%25/log"} {
		says(t, raw(t, narrow, "GET "+path, bearer), "served")
	}
	says(t, raw(t, b, "GET /models/%C3%A4?method=a&payment_method=b&q=_method", bearer), "served")
	for _, name := range append([]string{
		"Script_Name", "Path_Info", "X-HTTP-Method-Override", "X-Original-URL", "sudo", "Impersonate_User",
	}, overrideHeaders...) {
		says(t, raw(t, b, "GET /models", bearer, name+": evil"), "403 Forbidden")
	}
	says(t, raw(t, b, "GET /models", bearer, "OpenAI-Beta: vendor-header"), "vendor-header")
	for _, name := range []string{"Proxy", "X.Forwarded.Host", "X-Envoy-Original-Path"} {
		got := raw(t, b, "GET /models", bearer, name+": evil")
		says(t, got, "served")
		equal(t, name+" reaches the server", strings.Contains(got, "evil"), false)
	}
}

// The test server never reads request bodies, so it misparses a body as the start of the next
// request.
func TestUnreadBodyGetsNoKey(t *testing.T) {
	address := listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) {
		defer conn.Close()
		from := bufio.NewReader(conn)
		for range 2 {
			r, err := http.ReadRequest(from)
			if err != nil {
				return
			}
			equal(t, "the path that got the key", r.URL.Path, "/models")
			io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
		}
	})
	p := build(t, "http", map[string]string{"url": "http://" + address, "tls": "disable", "allow": "GET /models"})
	defer p.(*httpAPI).transport.CloseIdleConnections()
	b := startBroker(t, p, login("job", canary))
	for _, body := range []string{"GET /other HTTP/1.1\r\nRest: ", ""} {
		_, err := fetch(t.Context(), "GET", b.url+"/models", body)
		says(t, err, "204")
	}
}

func TestEarlyResponseLeavesTheUploadWhole(t *testing.T) {
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		io.Copy(w, r.Body)
	})
	b := startBroker(t, build(t, "http", options), login("job", canary))
	conn := dial(t, b.address,
		"POST /"+pass+"/echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	must(t, err)
	io.WriteString(conn, "1\r\nb\r\n0\r\n\r\n")
	got, err := io.ReadAll(response.Body)
	must(t, err)
	equal(t, "the upload", string(got), "ab")
}

func TestKeyInTheNameOfAHeader(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Quota-"+r.Header.Get("X-Own"), "1")
		w.Header().Set("X-Other", "1")
	}))
	defer s.Close()
	p := build(t, "http", map[string]string{"url": s.URL, "tls": "disable", "allow": "GET /", "auth": "header:x-own"})
	got := raw(t, startBroker(t, p, login("job", "key-0aB1cD2eF3")), "GET /", bearer)
	says(t, got, "X-Other")
	equal(t, "the header passes", strings.Contains(got, "X-Quota"), false)
}

func TestEndlessLoginIsCut(t *testing.T) {
	notice := wire(t, &pgproto3.ParameterStatus{Name: "a", Value: strings.Repeat("x", 64<<10)})
	address := listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) {
		defer conn.Close()
		pgStart(conn)
		io.WriteString(conn, strings.Repeat(notice, 32))
	})
	p := build(t, "postgresql", map[string]string{"database": "iris", "tls": "disable"}, hostAndPort(address)...)
	_, err := ask(t.Context(), startBroker(t, p, login("job", canary)).url, "SELECT 1")
	says(t, err, "sends too much")
	_, err = p.Check(t.Context(), login("job", canary))
	says(t, err, "sends too much")
}

func TestCapitalsChangeNoLogin(t *testing.T) {
	p := build(t, "postgresql", map[string]string{"host": "db", "database": "iris"}).(*postgres)
	authenticate := func(pairs ...string) (map[string]string, error) {
		return p.authenticate(nil, Job{Label: "run"}, pgproto3.ProtocolVersion30,
			[]byte(wire(t, startup(pairs...))[8:]))
	}
	got, err := authenticate("USER", "other", "Application_Name", "mine", "DateStyle", "ISO")
	must(t, err)
	equal(t, "parameters", fmt.Sprint(got), "map[DateStyle:ISO application_name:run mine database:iris]")
	_, err = authenticate("Database", "other")
	says(t, err, "only these databases")
	_, err = authenticate("Replication", "on")
	says(t, err, "does not allow replication")
}

// A job can make a busy session look idle, and fill the socket buffers toward the server. The
// session must still end when its credential is revoked.
func TestSessionEndsThoughTheServerDoesNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		job, _ := net.Pipe()
		server, far := net.Pipe()
		defer far.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		drain, ended := make(chan struct{}), make(chan struct{})
		close(drain)
		go func() {
			defer close(ended)
			(&pgSession{status: 'I', server: &pgconn.HijackedConn{Conn: server}}).relayTraffic(ctx, job,
				drain, time.Second)
		}()
		select {
		case <-ended:
		case <-time.After(time.Hour):
			t.Error("the session has outlived its credential")
		}
	})
}

func TestOnlyRowsKeepALargeBuffer(t *testing.T) {
	job, far := net.Pipe()
	defer job.Close()
	go io.Copy(io.Discard, far)
	for last, want := range map[pgproto3.Message]bool{
		&pgproto3.DataRow{}: true, &pgproto3.CopyData{}: true, &pgproto3.NotificationResponse{}: false,
		&pgproto3.PortalSuspended{}: false, &pgproto3.ReadyForQuery{}: false,
	} {
		more, err := new(pgSession).toJob(job, []byte(wire(t, last)))
		must(t, err)
		equal(t, fmt.Sprintf("more follows %T", last), more, want)
	}
}
