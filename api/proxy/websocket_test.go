package proxy

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
)

// frame returns a WebSocket frame as a server sends it (RFC 6455, section 5.2).
func frame(first byte, payload string) string {
	head := []byte{first, byte(len(payload))}
	if len(payload) >= 1<<16 {
		head = binary.BigEndian.AppendUint64([]byte{first, 127}, uint64(len(payload)))
	} else if len(payload) >= 126 {
		head = binary.BigEndian.AppendUint16([]byte{first, 126}, uint16(len(payload)))
	}
	return string(head) + payload
}

// realtime.connect() and responses.connect() of openai 3.76.1 open a WebSocket at the base URL, and
// offer compression (openai/resources/realtime/realtime.py). The test server echoes the job's
// bytes, but replaces a placeholder with the API key, which has the same length.
func TestWebSocket(t *testing.T) {
	head, tail, masked := strings.Repeat("A", 13), strings.Repeat("B", 13), strings.Repeat("*", len(canary))
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		equal(t, "extensions", r.Header.Get("Sec-Websocket-Extensions"), "")
		conn, job, err := w.(http.Hijacker).Hijack()
		must(t, err)
		defer conn.Close()
		fmt.Fprintf(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: a\r\n"+
			"X-Seen: %s\r\n%s\r\n", canary, strings.ReplaceAll(r.URL.Query().Get("header"), "|", "\r\n"))
		for {
			script, err := job.ReadString('$')
			if err != nil {
				return
			}
			io.WriteString(conn, strings.NewReplacer("$", "", head, canary[:13], tail, canary[13:]).Replace(script))
		}
	})
	b := startBroker(t, build(t, "http", options, "allow", "GET /realtime, GET /models/**, * /any/**"),
		login("job", canary))
	open := func(target string) (net.Conn, *bufio.Reader, *http.Response) {
		conn := dial(t, b.address, "GET /"+pass+target+" HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, Upgrade\r\n"+
			"Upgrade: WebSocket\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n")
		from := bufio.NewReader(conn)
		resp, err := http.ReadResponse(from, nil)
		must(t, err)
		b.reports()
		return conn, from, resp
	}
	for target, want := range map[string]int{
		"/other": 403, "/models/a": 403, "/any/a": 101,
		"/realtime?header=Sec-WebSocket-Extensions:permessage-deflate|": 502,
	} {
		conn, _, resp := open(target)
		equal(t, target, resp.StatusCode, want)
		conn.Close()
	}
	eventually(t, "release", func() bool { return b.held.Load() == 0 })

	conn, from, resp := open("/realtime")
	if resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(resp.Status)
	}
	equal(t, "Sec-WebSocket-Accept", resp.Header.Get("Sec-Websocket-Accept"), "a")
	unchanged := frame(0x81, "") + frame(0x81, "word") + frame(0x89, "ping") +
		frame(0x82, strings.Repeat("\xff", 200)) + frame(0x81, strings.Repeat("x", 300_000))
	for _, c := range []struct{ sent, want string }{
		{unchanged, unchanged},
		{frame(0x81, head+tail), frame(0x81, masked)},
		{frame(0x88, "\x03\xe8"+head+tail), frame(0x88, "\x03\xe8"+masked)},
		{
			frame(0x01, "a "+head) + frame(0x89, "") + frame(0x00, "") + frame(0x80, tail),
			frame(0x01, "a ") + frame(0x89, "") + frame(0x00, masked) + frame(0x80, ""),
		},
	} {
		io.WriteString(conn, c.sent+"$")
		got := make([]byte, len(c.want))
		_, err := io.ReadFull(from, got)
		must(t, err)
		equal(t, "frames", string(got), c.want)
		equal(t, "reported", strings.Contains(b.reports(), "masked"), c.sent != c.want)
	}
	for _, fatal := range []string{
		frame(0x82, head+tail), frame(0xc1, "compressed"), "\x81\x81keys.", frame(0x80, "a"),
	} {
		conn, from, _ := open("/realtime")
		io.WriteString(conn, fatal+"$")
		got, err := io.ReadAll(from)
		must(t, err)
		equal(t, "bytes before the connection closes", string(got), "")
	}

	eventually(t, "one session", func() bool { return b.held.Load() == 1 })
	close(b.end)
	_, err := from.ReadByte()
	equal(t, "after a revocation", err, io.EOF)
}
