package sink_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/transport/outbound"
)

// These tests simulate responses that real receivers don't give on demand, or only after minutes.
// They run in virtual time.

func authorityOf(s *httptest.Server) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}

// withFakeReceiver calls test with a sender whose connections are handled by serve. The options are
// given as name, value pairs.
func withFakeReceiver(
	t *testing.T, kind string, serve func(*testing.T, net.Conn), test func(*testing.T, sink.Sender), options ...string,
) {
	donor := httptest.NewTLSServer(nil) // started only to borrow its TLS certificate
	donor.Close()
	all, token := map[string]string{"url": "https://example.com", "ca": authorityOf(donor)}, "s3cret"
	if kind == "syslog" || kind == "relp" {
		all["url"], token = "tls://example.com", ""
	}
	for i := 0; i < len(options); i += 2 {
		all[options[i]] = options[i+1]
	}
	t.Run(kind, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			settings := networkSettings(kind, token, all)
			settings.Dial = func(context.Context, outbound.Route, string) (net.Conn, error) {
				near, far := net.Pipe()
				go func() {
					defer far.Close()
					serve(t, tls.Server(far, &tls.Config{
						Certificates: donor.TLS.Certificates, SessionTicketsDisabled: true,
					}))
				}()
				return near, nil
			}
			test(t, openSender(t, settings))
		})
	})
}

func respondWith(response func(r *http.Request, body string) (int, string)) func(*testing.T, net.Conn) {
	return func(_ *testing.T, conn net.Conn) {
		for in := bufio.NewReader(conn); ; {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			body, _ := io.ReadAll(r.Body)
			status, text := response(r, string(body))
			fmt.Fprintf(conn, "HTTP/1.1 %d s3cret\r\nContent-Length: %d\r\n\r\n%s", status, len(text), text)
		}
	}
}

func TestResponsesOverHTTPS(t *testing.T) {
	const page = "<html>s3cret</html>"
	bulk := func(a, b int) string {
		return fmt.Sprintf(`{"errors":true,"items":[{"create":{"status":%d}},{"create":{"status":%d}}]}`, a, b)
	}
	for _, c := range []struct {
		kind       string
		status     int
		body, want string
	}{
		{"https", 202, "", "accepted"}, {"https", 400, page, "rejected"}, {"https", 413, page, "rejected"},
		{"https", 302, page, "again"},
		{"https", 401, page, "again"}, {"https", 404, page, "again"}, {"https", 429, page, "again"},
		{"https", 500, page, "again"},
		{"splunk", 200, `{"code":0}`, "accepted"}, {
			"splunk", 400, `{"text":"s3cret","code":6}`, "rejected",
		}, {"splunk", 200, page, "again"},
		{"elastic", 200, bulk(201, 409), "accepted"}, {"elastic", 200, bulk(400, 201), "rejected"},
		{"elastic", 200, bulk(400, 429), "again"},
		{"elastic", 200, bulk(201, 403), "again"}, {"elastic", 200, `{}`, "again"},
		{"loki", 204, "", "accepted"}, {"loki", 400, page, "rejected"}, {"loki", 260, "", "again"},
		{"loki", 200, page, "again"},
		{"otlp", 200, "", "accepted"}, {"otlp", 200, page, "again"}, {"otlp", 503, "", "again"},
		{"otlp", 200, "\x0a\x02\x08\x01", "rejected"}, // partial_success { rejected_log_records: 1 }
	} {
		withFakeReceiver(t, c.kind, respondWith(func(*http.Request, string) (int, string) { return c.status, c.body }),
			func(t *testing.T, s sink.Sender) {
				t.Log(c.status, c.body)
				expectSend(t, s, sampleBatch(2), c.want)
			})
	}
}

func TestResponsesOfRELP(t *testing.T) {
	const opened = "1 rsp 6 200 OK\n"
	for responses, want := range map[string]string{
		opened + "3 rsp 6 200 OK\n2 rsp 3 200\n4 rsp 0\n": "accepted",
		opened + "2 rsp 6 200 OK\n3 rsp 6 500 no\n":       "rejected",
		opened + "2 rsp 6 200 OK\n2 rsp 6 200 OK\n":       "again",
		opened + "2 rsp 6 200 OK\n0 serverclose 0\n":      "again",
		opened + "2 rsp 6 200 OK\n":                       "again",
		opened + "2 rsp -5 200 OK\n":                      "again",
		"1 rsp 6 500 no\n":                                "again",
	} {
		withFakeReceiver(t, "relp", func(_ *testing.T, conn net.Conn) {
			conn.Read(make([]byte, 1000))
			io.WriteString(conn, responses)
			io.Copy(io.Discard, conn)
		}, func(t *testing.T, s sink.Sender) {
			t.Log(responses)
			expectSend(t, s, sampleBatch(2), want)
		})
	}
}

func TestUnresponsiveReceiverTimesOut(t *testing.T) {
	for _, kind := range networkKinds {
		for _, reads := range []int64{0, 1, 1 << 30} { // the receiver hangs before the handshake, within the batch, or before responding
			withFakeReceiver(t, kind, func(t *testing.T, conn net.Conn) {
				io.CopyN(io.Discard, conn, reads)
				<-t.Context().Done()
			}, func(t *testing.T, s sink.Sender) {
				start, want := time.Now(), 10*time.Second
				if kind == "syslog" && reads > 0 {
					want += 500 * time.Millisecond // the syslog sender waits before its first write (syslogAdmitWait)
				}
				expectSend(t, s, sampleBatch(200), "again", "lost")
				if took := time.Since(start); took != want {
					t.Errorf("after %d bytes, Send took %v", reads, took)
				}
			})
		}
	}
}

// The syslog sender must not use a proxy. A proxy turns the receiver's TCP reset into a clean close
// (RFC 9110, section 9.3.6), and the sender treats a clean close as an acknowledgment. RELP may use
// a proxy, because it has explicit acknowledgments.
func TestSyslogUsesNoProxy(t *testing.T) {
	for kind, want := range map[string]outbound.Route{"syslog": outbound.Direct, "relp": outbound.OtherTLS} {
		settings, got := networkSettings(kind, "", map[string]string{"url": "tls://example.com"}), outbound.Public
		settings.Dial = func(_ context.Context, route outbound.Route, _ string) (net.Conn, error) {
			got = route
			return nil, net.ErrClosed
		}
		if err := openSender(t, settings).Send(t.Context(), sampleBatch(1)); err == nil || got != want {
			t.Errorf("%s takes the route %q, want %q; error: %v", kind, got, want, err)
		}
	}
}

// rsyslog closes the connection after the handshake if the client's certificate is valid but its
// name is not permitted. The sender must detect that.
func TestSyslogDetectsRejectedCertificate(t *testing.T) {
	permitted := true
	withFakeReceiver(t, "syslog", func(_ *testing.T, conn net.Conn) {
		if !permitted {
			conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		}
		io.Copy(io.Discard, conn)
		time.Sleep(time.Millisecond)
	}, func(t *testing.T, s sink.Sender) {
		expectSend(t, s, sampleBatch(1), "accepted")
		permitted = false
		time.Sleep(31 * time.Second)
		expectSend(t, s, sampleBatch(1), "lost")
		expectSend(t, s, sampleBatch(1), "again")
	})
}

func TestSplunkRejectsAfterFiveMinutesOf500(t *testing.T) {
	withFakeReceiver(t, "splunk", respondWith(func(_ *http.Request, body string) (int, string) {
		if strings.Contains(body, `"seq":42`) {
			return 500, ""
		}
		return 200, `{"code":0}`
	}), func(t *testing.T, s sink.Sender) {
		b := sampleBatch(2)
		for range 5 {
			expectSend(t, s, b, "again")
			time.Sleep(time.Minute)
		}
		expectSend(t, s, b, "rejected")
		expectSend(t, s, sampleBatch(1), "accepted")
		b.Records = b.Records[1:]
		expectSend(t, s, b, "rejected")
	})
}

func TestSplunkWaitsForTheAcknowledgement(t *testing.T) {
	for delay, want := range map[time.Duration]string{110 * time.Second: "accepted", 130 * time.Second: "again"} {
		var taken time.Time
		withFakeReceiver(t, "splunk", respondWith(func(r *http.Request, body string) (int, string) {
			switch {
			case r.Header.Get("Authorization") != "Splunk s3cret" ||
				len(r.Header.Get("X-Splunk-Request-Channel")) != 36:
			case r.URL.Path == "/services/collector/event" && strings.Contains(body, `"index":"audit"`):
				taken = time.Now()
				return 200, `{"code":0,"ackId":0}`
			case r.URL.Path == "/services/collector/ack" && time.Since(taken) < delay/2:
				return 503, "" // a busy receiver
			case r.URL.Path == "/services/collector/ack" && body == `{"acks":[0]}`:
				return 200, fmt.Sprintf(`{"acks":{"0":%t}}`, time.Since(taken) >= delay)
			}
			return 400, ""
		}), func(t *testing.T, s sink.Sender) { expectSend(t, s, sampleBatch(2), want) }, "index", "audit")
	}
}

func TestLokiGetsLateRecordsAndHeartbeatsInOtherStreams(t *testing.T) {
	var apps []string
	withFakeReceiver(t, "loki", respondWith(func(r *http.Request, body string) (int, string) {
		if user, password, _ := r.BasicAuth(); user != "u" || password != "s3cret" ||
			r.Header.Get("X-Scope-OrgID") != "team" {
			return 401, ""
		}
		app, _, _ := strings.Cut(strings.TrimPrefix(body, `{"streams":[{"stream":{"app":"`),
			`","cluster":"`+sampleCluster+`"},`)
		if apps = append(apps, app); app == "hizo" {
			return 400, "entry too far behind"
		}
		return 204, ""
	}), func(t *testing.T, s sink.Sender) {
		expectSend(t, s, sampleHeartbeat(), "accepted")
		expectSend(t, s, sampleBatch(2), "accepted")
		if fmt.Sprint(apps) != "[hizo-status hizo hizo-late]" {
			t.Errorf("streams: %v", apps)
		}
	}, "user", "u", "tenant", "team")
}

func TestWrongNetworkSettingsAreRejected(t *testing.T) {
	for _, c := range []struct{ kind, url, option, value, credential, want string }{
		{"https", "http://h", "", "", "", "must begin with https://"},
		{"syslog", "h:514", "", "", "", "must begin with tls://"},
		{"syslog", "tls://h/x", "", "", "", "without a path"},
		{"relp", "tls://h", "", "", "s3cret", "has no tokens"},
		{"loki", "https://u:s3cret@h", "", "", "", "can't hold a login"},
		{"loki", "https://h", "index", "x", "", `no option "index"`},
		{"otlp", "https://h", "ca", "ca.pem", "", "ca=@FILE"},
		{"otlp", "https://h", "cert", "x", "s3cret", "must be a PEM certificate"},
		{"otlp", "https://h", "cert", "PRIVATE KEY s3cret", "", "can't hold a private key"},
		{"elastic", "https://h", "user", "u", "", "needs a password"},
		{"splunk", "https://h", "", "", "s3cret\nmore", "on one line"},
	} {
		options := map[string]string{"url": c.url, c.option: c.value}
		delete(options, "")
		_, err := sink.Kinds()[c.kind](networkSettings(c.kind, c.credential, options))
		if text := fmt.Sprint(err); !strings.Contains(text, c.want) || strings.Contains(text, "s3cret") {
			t.Errorf("%v: %v", c, err)
		}
	}
}
