package api_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
)

// raw sends bytes on a new connection.
func (w web) raw(text string, protos ...string) (*tls.Conn, *bufio.Reader) {
	w.t.Helper()
	conn, err := tls.DialWithDialer(w.dialer(), "tcp", w.addr(), w.tls(protos...))
	w.must(err)
	w.t.Cleanup(func() { _ = conn.Close() })
	w.must(conn.SetDeadline(time.Now().Add(20 * time.Second)))
	_, err = io.WriteString(conn, text)
	w.must(err)
	return conn, bufio.NewReader(conn)
}

// head returns the request line and headers of an HTTP/1.1 request. The `further` argument holds
// extra headers, each ending with a line break.
func (w web) head(path string, length int, further string) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n%s\r\n", path, w.token, length, further)
}

func (w web) next(responses *bufio.Reader) webResponse {
	w.t.Helper()
	resp, err := http.ReadResponse(responses, nil)
	w.must(err)
	return w.read(resp)
}

// rest reads from `responses` until the node closes the connection, and returns what it read.
func (w web) rest(responses io.Reader) string {
	w.t.Helper()
	b, err := io.ReadAll(responses)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		w.t.Error("the connection stays open")
	}
	return string(b)
}

func httpLimitsSizes(w web, vault string) {
	largest := strings.Repeat("eHh4", (512<<10-1)/3)
	w.post(putPath, aboutDB(vault, `"fields":{"f":"`+largest+`"}`)).is(200)
	if w.post(revealPath, aboutDB(vault)).at("fields.f") != largest {
		w.t.Error("the largest value did not come back")
	}
	// This request is found to be too large only after decoding.
	w.post(revealPath, aboutDB(vault, `"reason":"`+strings.Repeat("x", 64<<10)+`"`)).is(400, reasonAt,
		hizov1.ReasonTooLarge)
	w.post(whoPath, "{}"+strings.Repeat(" ", 96<<10)).is(400, reasonAt, hizov1.ReasonTooLarge)
	huge := strings.Repeat(" ", 10<<20)
	// A request without a Content-Length header.
	w.read(w.open("POST", putPath, io.MultiReader(strings.NewReader(huge)))).is(400, reasonAt, hizov1.ReasonTooLarge)
	// This client sends the whole request before it reads the response.
	_, responses := w.raw(w.head("/v1/a/data/b", len(huge), "") + huge)
	if a := w.next(responses).is(413); !strings.Contains(a.at("errors.0"), "send less") {
		w.t.Errorf("not an error of Vault's API: %s", a.text)
	}
}

func httpRejectsSmuggling(w web) {
	// The server may send its SETTINGS frame before it sees the wrong preface (RFC 9113, section
	// 3.4).
	if _, responses := w.raw(strings.Repeat("GET / HTTP/1.1\r\nHost: a\r\n\r\n", 2)+"GET", "h2",
		"http/1.1"); strings.Contains(w.rest(responses), "HTTP/1.") {
		w.t.Error("a client that has agreed on HTTP/2 is answered in HTTP/1.1")
	}
	second := w.head(whoPath, 2, "Connection: close\r\n") + "{}"
	for request, status := range map[string]string{
		w.head(whoPath, 12+len(second), "Transfer-Encoding: chunked\r\n") + "2\r\n{}\r\n0\r\n\r\n": "200",
		w.head(whoPath, 2, "Content-Length: 3\r\n") + "{}":                                         "400",
		w.head(whoPath, 2, "X: "+strings.Repeat("x", 24<<10)+"\r\n") + "{}":                        "431",
		w.head(whoPath, 2, "Connection: close\r\nAuthorization: Bearer "+w.token+"\r\n") + "{}":    "401",
	} {
		_, responses := w.raw(request + second)
		if got := w.rest(responses); !strings.HasPrefix(got, "HTTP/1.1 "+status) ||
			strings.Count(got, "HTTP/1.1 ") != 1 {
			w.t.Errorf("want one response with %s: %s", status, got)
		}
	}
}

// deaf acts as a client that never reads responses. It sends n HTTP/2 requests with a flow-control
// window of zero. The `further` argument holds extra HPACK-encoded headers.
func (w web) deaf(n int, further ...byte) (*tls.Conn, *bufio.Reader) {
	out := []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x04\x00\x00\x00\x00")
	headers := []byte{0x82, 0x87, 0x84}                                                       // GET, https, / (RFC 7541, appendix A)
	headers = append(append(headers, 0x0f, 0x08, byte(7+len(w.token))), "Bearer "+w.token...) // authorization header
	headers = append(headers, further...)
	for i := range n {
		out = append(append(out, 0, 0, byte(len(headers)), 1, 5, 0, 0, 0, byte(2*i+1)), headers...)
	}
	return w.raw(string(out), "h2", "http/1.1")
}

// HTTP/2 frame types (RFC 9113, section 6).
const dataFrame, headersFrame, resetFrame, windowFrame = 0, 1, 3, 8

// frame skips to the next frame of the given type, and returns its flags.
func (w web) frame(frames *bufio.Reader, kind byte) (flags byte) {
	w.t.Helper()
	for header := make([]byte, 9); ; {
		_, err := io.ReadFull(frames, header)
		w.must(err)
		_, _ = frames.Discard(int(header[1])<<8 | int(header[2]))
		if header[3] == kind {
			return header[4]
		}
	}
}

func TestHTTPHasTheLimitsOfGRPC_Slow(t *testing.T) {
	t.Parallel()
	opts := alone(api.Limits{
		RequestReadTimeout: 3 * time.Second, Handshake: 3 * time.Second, Incoming: 8 << 20, UnauthenticatedCalls: 8,
	})
	opts.Configure = mountWriter
	c := apitest.Start(t, opts)
	c.Vault("ml")
	server, loggedIn := c.Server(c.Leader().ID), web{t: t, c: c, token: c.Engineer.Token}
	watches := []func(string) string{
		loggedIn.events("prefix=ml"), web{t: t, c: c, token: loggedIn.token, h2: true}.events("prefix=ml"),
	}
	_, malformed := loggedIn.deaf(1, []byte("\x00\x02te\x04gzip")...)
	rejection := func(why string) string { return why + ": try again later" }

	t.Run("slow senders", func(t *testing.T) {
		w := web{t: t, c: c, from: "127.0.1.1"}
		_, headers := w.raw("POST / HTTP/1.1\r\n")
		var bodies []*bufio.Reader
		for range 4 { // fill all slots for unauthenticated clients
			_, responses := w.raw(w.head("/v1/auth/x", 100, "Expect: 100-continue\r\n"))
			_, err := http.ReadResponse(responses, nil) // 100 Continue: the node is now waiting for the body
			w.must(err)
			bodies = append(bodies, responses)
		}
		w.post(whoPath, "{}").is(429, "message", rejection(gate.TooManyCalls))
		w.get("/v1/sys/health").is(200)
		w.token, w.h2 = loggedIn.token, true
		w.post(whoPath, "{}").is(200)
		never, _ := io.Pipe()
		w.read(w.open("POST", putPath, never)).is(429, "message", rejection(gate.TimedOut))
		for _, responses := range bodies {
			w.next(responses).is(429, "errors.0", rejection(gate.TimedOut))
			w.rest(responses)
		}
		w.rest(headers)
	})
	t.Run("a call gives its place back", func(t *testing.T) {
		for range 5 { // one more call than there are slots for unauthenticated clients
			web{t: t, c: c, from: "127.0.1.5", h2: true}.post(whoPath, "{}").is(401)
		}
	})
	t.Run("memory for bodies", func(t *testing.T) {
		w := web{t: t, c: c, from: "127.0.1.2"}
		conn, responses := w.raw(w.head(putPath, 1<<20, "") + strings.Repeat(" ", 20<<10))
		w.next(responses).is(429, "message", rejection(gate.TooManyBytes))
		w.must(conn.Close())
		conn, _ = loggedIn.raw(loggedIn.head(putPath, 1<<20, "") + strings.Repeat(" ", 20<<10))
		c.Await("the body to count", func() bool { return server.Hooks().Incoming() >= 1<<20 })
		w.must(conn.Close())
		c.Await("the memory to be free", func() bool { return server.Hooks().Incoming() == 0 })
	})
	t.Run("unread responses", func(t *testing.T) {
		w := web{t: t, c: c, from: "127.0.1.3"}
		if _, frames := w.deaf(100); !strings.Contains(w.rest(frames), "\x00\x03\x00\x00\x00\x80") {
			t.Error("SETTINGS_MAX_CONCURRENT_STREAMS is not 128")
		}
	})
	t.Run("a response counts until it is gone", func(t *testing.T) {
		w := web{t: t, c: c, token: loggedIn.token}
		await := func(n int) {
			c.Await(fmt.Sprint(n, " unread responses"), func() bool { return server.Hooks().Unread()/(16<<10) == n })
		}
		conn, frames := w.deaf(10)
		await(10)
		_, err := conn.Write([]byte{0, 0, 4, windowFrame, 0, 0, 0, 0, 1, 0, 0, 16, 0})
		w.must(err)
		if endStream := byte(1); w.frame(frames, dataFrame) != endStream {
			t.Error("the end of a small response takes a frame of its own")
		}
		await(9)
		_, err = conn.Write([]byte{0, 0, 4, resetFrame, 0, 0, 0, 0, 3, 0, 0, 0, 0})
		w.must(err)
		await(8)
		w.must(conn.Close())
		await(0)
	})
	t.Run("unread responses to malformed requests", func(t *testing.T) { web{t: t}.frame(malformed, resetFrame) })
	t.Run("budget", func(t *testing.T) {
		w := web{t: t, c: c, from: "127.0.1.4"}
		conn, responses := w.raw("")
		n := 0
		for ; n < 200; n++ {
			_, _ = io.WriteString(conn, "GET /openapi.json HTTP/1.1\r\nHost: a\r\n\r\n")
			resp, err := http.ReadResponse(responses, nil)
			if err != nil { // the node closes a connection that exceeds the budget
				break
			}
			_, _ = io.Copy(io.Discard, resp.Body)
		}
		if n < 10 || n == 200 {
			t.Errorf("an unauthenticated client could ask for the document %d times", n)
		}
	})

	// The watch streams are still open although all timeouts have passed. They must close when the
	// server shuts down, and must not delay the shutdown.
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	loggedIn.must(server.Shutdown(ctx))
	for _, next := range watches {
		next("event: error")
		if data := next("data: "); !strings.Contains(data, hizov1.ReasonShutdown) {
			t.Errorf("the end of a watch: %s", data)
		}
	}
}

// An HTTP/2 request can announce an empty body and then keep its stream open. The server must
// respond without waiting for the stream to end. Neither the limit on concurrent calls nor a
// timeout would apply to that wait.
func httpAwaitsNoEmptyBody(w web) {
	headers := []byte{0x83, 0x87} // POST, https
	for _, h := range [][2]string{{
		":path", hizov1.ClusterService_Status_FullMethodName,
	}, {"content-type", "application/json"}, {"content-length", "0"}} {
		headers = fmt.Appendf(headers, "\x00%c%s%c%s", len(h[0]), h[0], len(h[1]), h[1])
	}
	const endHeaders = 4
	out := append([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"), 0, 0,
		byte(len(headers)), headersFrame, endHeaders, 0, 0, 0, 1)
	_, frames := w.raw(string(append(out, headers...)), "h2", "http/1.1")
	w.frame(frames, headersFrame)
}

// The server must authenticate the caller before it decodes a large body. The body in this test has
// a syntax error, so status 400 shows that the server decoded it. Status 401 shows that the server
// rejected the caller first.
func httpDecodesLargeBodiesAfterLogin(w web) {
	body := strings.Repeat(" ", 20<<10) + "{"
	w.post(putPath, body).is(400)
	w.token = ""
	w.post(putPath, body).is(401, reasonAt, hizov1.ReasonUnauthenticated)
}
