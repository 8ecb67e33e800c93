package api_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// farAway is a listener whose clients appear to be on another machine, proxied by a follower.
type farAway struct{ net.Listener }

type farConn struct{ net.Conn }

func (farConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func (l farAway) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return farConn{conn}, err
}

func TestWebPort(t *testing.T) {
	t.Parallel()
	page := func(conn grpc.ClientConnInterface) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			ctx := client.WithRequestID(r.Context(), client.NewRequestID())
			if r.URL.Path == "/login" {
				login, _ := hizov1.NewAuthServiceClient(conn).Login(ctx, &hizov1.LoginRequest{
					User: "alice", Password: []byte(apitest.Password),
				})
				fmt.Fprint(w, login.GetToken())
				return
			}
			if token := r.Header.Get("Token"); token != "" {
				ctx = bearer(ctx, token)
			}
			tail, err := hizov1.NewAuditServiceClient(conn).Tail(ctx, &hizov1.TailRequest{Last: 1, Follow: true})
			if err == nil {
				_, err = tail.Recv()
			}
			fmt.Fprint(w, "reason ", reasonOf(err), ".")
		})
	}
	c := apitest.Start(t, apitest.Options{
		Options:   clustertest.Options{Nodes: 1},
		Limits:    api.Limits{RequestReadTimeout: time.Second},
		Configure: func(c *api.Config) { c.Web = &api.WebConfig{Origin: "http://localhost", Handler: page} },
	})
	leader := c.Leader()
	send := func(far bool, request string) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		if far {
			l = farAway{l}
		}
		go func() { _ = c.Server(leader.ID).ServeWeb(l) }()
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
		fmt.Fprint(conn, request, "\nHost: localhost\n\n")
		got, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			return "no response"
		}
		body, _ := io.ReadAll(got.Body)
		if got.StatusCode != http.StatusOK {
			return fmt.Sprint(got.StatusCode, " ", got.Header.Get("X-Content-Type-Options"))
		}
		return string(body)
	}
	token, rejected := send(false, "POST /login HTTP/1.1"), "reason "+hizov1.ReasonUnauthenticated+"."
	for name, test := range map[string]struct{ request, want string }{
		"a stream with a session":              {"GET / HTTP/1.1\nToken: " + token, "reason ."},
		"a token of the clients' port":         {"GET / HTTP/1.1\nToken: " + c.Engineer.Token, rejected},
		"a cookie that the page does not pass": {"GET / HTTP/1.1\nCookie: __Host-hizo=" + token, rejected},
		"too large":                            {"POST / HTTP/1.1\nContent-Length: 9000000", "413 nosniff"},
		"a body that never comes":              {"POST / HTTP/1.1\nContent-Length: 9", "503 nosniff"},
		"a Vault client":                       {"GET /v1/ml/data/db HTTP/1.1", "400 "},
		"far away without TLS":                 {"GET / HTTP/1.1", "no response"},
	} {
		if got := send(strings.HasPrefix(name, "far"), test.request); got != test.want {
			t.Errorf("%s: %s, want %s", name, got, test.want)
		}
	}
}
