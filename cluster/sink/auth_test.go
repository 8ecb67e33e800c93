package sink_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/sink"
)

// Datadog's log intake, API v2, requires the API key in the DD-API-KEY header or in the dd-api-key
// query parameter. Otherwise it responds with 403 (its API reference; vectordotdev/vector#2441).
func TestKeyInHeaderOrQuery(t *testing.T) {
	for _, kind := range []string{"https", "otlp"} {
		for auth, want := range map[string]string{
			"header:DD-API-KEY": "s3cret /in?a=b", "query:dd-api-key": " /in?a=b&dd-api-key=s3cret",
		} {
			withFakeReceiver(t, kind, respondWith(func(r *http.Request, _ string) (int, string) {
				if r.Header.Get("Authorization")+r.Header.Get("DD-API-KEY")+" "+r.RequestURI != want {
					return http.StatusForbidden, ""
				}
				return http.StatusOK, ""
			}), func(t *testing.T, s sink.Sender) {
				expectSend(t, s, sampleBatch(2), "accepted")
				expectSend(t, s, sampleBatch(2), "accepted")
			}, "url", "https://example.com/in?a=b", "auth", auth)
		}
	}
	for _, c := range []struct{ auth, token, user string }{
		{"header:", "k", ""}, {"header:a b", "k", ""}, {"query:", "k", ""}, {"cookie:a", "k", ""},
		{"query:a", "k", ""}, {"query:key", "", ""}, {"query:key", "k", "al"},
	} {
		options := map[string]string{"url": "https://example.com/in?a=b", "auth": c.auth}
		if c.user != "" {
			options["user"] = c.user
		}
		if _, err := sink.NewHTTPS(networkSettings("https", c.token, options)); err == nil ||
			!strings.Contains(err.Error(), "auth") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A server that echoes the request must not get the key into the sink's status and the node's log.
func TestEchoedKeyIsNotInTheError(t *testing.T) {
	withFakeReceiver(t, "https", func(_ *testing.T, conn net.Conn) {
		line, _ := bufio.NewReader(conn).ReadString('\n')
		go func() { _, _ = io.Copy(io.Discard, conn) }()
		_, _ = io.WriteString(conn, line)
	}, func(t *testing.T, s sink.Sender) {
		if err := s.Send(t.Context(), sampleBatch(1)); err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("got %v", err)
		}
	}, "auth", "query:key")
}
