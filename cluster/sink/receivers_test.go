package sink_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

var collectorBin = flag.String("collector", "", "absolute path of the build of tools/collector")

var networkKinds = []string{"syslog", "relp", "https", "splunk", "elastic", "loki", "otlp"}

type logServer interface {
	Start(testing.TB)
	Stop(testing.TB)
	// Lines returns the stored lines. Each has the timestamp as the server parsed it, followed by
	// the JSON that was sent.
	Lines(testing.TB) []string
}

// liveReceiver is a running log server, and the settings of a sink that sends to it.
type liveReceiver struct {
	logServer
	kind, credential string
	options          map[string]string
}

// receiversBlock returns the code block in the given language from the documentation of audit
// receivers.
func receiversBlock(t *testing.T, language string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/operate/siem.md")
	_, block, found := strings.Cut(string(page), "```"+language+"\n")
	if !found {
		t.Fatalf("the page has no block of %s: %v", language, err)
	}
	block, _, _ = strings.Cut(block, "```")
	return block
}

func startLiveReceiver(t *testing.T, kind string) liveReceiver {
	t.Helper()
	var server *servertest.Receiver
	scheme := "https"
	switch {
	case kind == "elastic", kind == "https" && *collectorBin == "":
		port, err := servertest.FreePort()
		if err != nil {
			t.Fatal(err)
		}
		address := net.JoinHostPort(servertest.Host, strconv.Itoa(port))
		s := &formatServer{bulk: kind == "elastic", address: address, ids: map[string]bool{}}
		s.Start(t)
		return liveReceiver{s, kind, "s3cret", map[string]string{"url": s.server.URL, "ca": authorityOf(s.server)}}
	case kind == "syslog", kind == "relp":
		// The documented configuration has three paragraphs: common settings, RELP settings and
		// syslog settings.
		parts := strings.Split(receiversBlock(t, "rsyslog"), "\n\n")
		scheme, server = "tls", servertest.StartRsyslog(t, func(dir string, port int) string {
			at := fmt.Sprintf(`address=%q port="%d"`, servertest.Host, port)
			return strings.NewReplacer("/etc/rsyslog.d", dir, "/var/log/hizo", dir, "hizo.example.com", servertest.Name,
				`port="2514"`, at, `port="6514"`,
				at).Replace(parts[0] + "\n" + parts[map[string]int{"relp": 1, "syslog": 2}[kind]] + "\n")
		})
	default:
		if *collectorBin == "" {
			t.Skip("needs the OpenTelemetry collector: make e2e SUITE=sinks")
		}
		server = servertest.StartCollector(t, *collectorBin, kind)
	}
	return liveReceiver{server, kind, server.Key, map[string]string{
		"url": fmt.Sprintf("%s://%s:%d", scheme, servertest.Host, server.Port), "ca": server.CA, "cert": server.Cert,
	}}
}

func networkSettings(kind, credential string, options map[string]string) sink.Settings {
	return sink.Settings{
		Sink:       fsm.Sink{Name: "siem", Kind: kind, Options: fsm.NewTargetOptions(options)},
		Credential: secret.New([]byte(credential)), Dial: outbound.Dial,
	}
}

func openSender(t *testing.T, s sink.Settings) sink.Sender {
	t.Helper()
	sender, err := sink.Kinds()[s.Sink.Kind](s)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { sender.Close() })
	return sender
}

// verdict returns a label for how the engine would react to the given result of Send.
func verdict(err error) string {
	switch {
	case err == nil:
		return "accepted"
	case errors.Is(err, sink.ErrRejected):
		return "rejected"
	case errors.Is(err, sink.ErrLost):
		return "lost"
	}
	return "again"
}

func expectSend(t *testing.T, s sink.Sender, b sink.Batch, want ...string) {
	t.Helper()
	if err := s.Send(t.Context(), b); !slices.Contains(want, verdict(err)) ||
		strings.Contains(fmt.Sprint(err), "s3cret") {
		t.Fatalf("got %s (%v), want %s and no secret", verdict(err), err, want)
	}
}

// TestConformance runs for every kind of network sink. A new kind needs a case in
// startLiveReceiver.
func TestConformance(t *testing.T) {
	for _, kind := range networkKinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			r := startLiveReceiver(t, kind)
			sender := openSender(t, networkSettings(kind, r.credential, r.options))

			// Send must fail if the receiver's certificate is not trusted, or if client
			// authentication fails.
			distrustful, anonymous := maps.Clone(r.options), maps.Clone(r.options)
			delete(distrustful, "ca")
			delete(anonymous, "cert")
			expectSend(t, openSender(t, networkSettings(kind, r.credential, distrustful)), sampleBatch(1),
				"again", "lost")
			expectSend(t, openSender(t, networkSettings(kind, "", anonymous)), sampleBatch(1), "again", "lost")
			// After a failed handshake, rsyslog's RELP input may drop the next connection. The
			// engine would retry.
			r.Stop(t)
			r.Start(t)

			// Accepted records must be stored complete and in order. The batch from awkwardBatch
			// exceeds 1 MiB.
			var want []sink.Line
			for _, b := range []sink.Batch{sampleBatch(500), awkwardBatch(200), sampleHeartbeat()} {
				expectSend(t, sender, b, "accepted")
				want = append(want, b.Lines()...)
			}
			r.Stop(t)
			got := r.Lines(t)
			if len(got) != len(want) {
				t.Fatalf("%d lines are stored, want %d", len(got), len(want))
			}
			for i, line := range got {
				head, text, _ := strings.Cut(line, "{")
				if sortedJSON(t, "{"+text) != sortedJSON(t, string(want[i].Text)) {
					t.Fatalf("line %d is %.500s, want %.500s", i, line, want[i].Text)
				}
				if kind == "https" && *collectorBin != "" {
					continue // plain JSON lines have no separate timestamp to check
				}
				stamp, _, _ := strings.Cut(strings.TrimPrefix(head, "<110>1 "), " ")
				if at, _ := time.Parse(time.RFC3339, stamp); !at.Round(time.Millisecond).Equal(want[i].Time) {
					t.Fatalf("line %d begins with %q, want the time %v", i, head, want[i].Time)
				}
			}

			// During an outage, Send must return a retryable error, not ErrRejected. Only the
			// syslog sender returns ErrLost, and only for the first failure. After the outage, the
			// receiver may get duplicates.
			expectSend(t, sender, sampleBatch(1), map[bool]string{true: "lost", false: "again"}[kind == "syslog"])
			expectSend(t, sender, sampleBatch(1), "again")
			r.Start(t)
			expectSend(t, sender, sampleBatch(1), "accepted")
		})
	}
}

func sortedJSON(t *testing.T, text string) string {
	t.Helper()
	var fields map[string]any
	if err := json.Unmarshal([]byte(text), &fields); err != nil {
		t.Fatalf("%v: %.500s", err, text)
	}
	delete(fields, "@timestamp")
	return fmt.Sprint(fields)
}

// formatServer is a fake receiver of JSON lines. If bulk is set, it enforces the documented
// requirements of Elasticsearch's bulk API for data streams.
type formatServer struct {
	bulk    bool
	address string
	server  *httptest.Server

	mu    sync.Mutex
	lines []string
	ids   map[string]bool
}

func (s *formatServer) Start(t testing.TB) {
	listener, err := net.Listen("tcp", s.address)
	if err != nil {
		t.Fatal(err)
	}
	s.address, s.server = listener.Addr().String(), &httptest.Server{
		Listener: listener, Config: &http.Server{Handler: s},
	}
	s.server.StartTLS()
	t.Cleanup(s.server.Close)
}

func (s *formatServer) Stop(testing.TB) { s.server.Close() }

func (s *formatServer) Lines(testing.TB) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.lines)
}

func (s *formatServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	lines := slices.Collect(bytes.Lines(body))
	switch {
	case r.Header.Get("Authorization") != map[bool]string{true: "ApiKey s3cret", false: "Bearer s3cret"}[s.bulk]:
		w.WriteHeader(http.StatusUnauthorized)
	case r.Header.Get("Content-Type") != "application/x-ndjson", !bytes.HasSuffix(body, []byte("\n")),
		len(body) > 1<<20,
		s.bulk && (len(lines)%2 != 0 || !strings.HasSuffix(r.URL.Path, "/_bulk")):
		w.WriteHeader(http.StatusBadRequest)
	case s.bulk:
		var items []string
		for pair := range slices.Chunk(lines, 2) {
			items = append(items, fmt.Sprintf(`{"create":{"status":%d}}`, s.create(pair[0], pair[1])))
		}
		fmt.Fprintf(w, `{"took":1,"items":[%s]}`, strings.Join(items, ","))
	default:
		for _, line := range lines {
			s.store(line, "time")
		}
	}
}

func (s *formatServer) create(action, document []byte) (status int) {
	var meta map[string]map[string]string
	err := json.Unmarshal(action, &meta)
	id := meta["create"]["_id"]
	switch {
	case s.ids[id]:
		return http.StatusConflict
	case err != nil, len(meta) != 1, id == "", len(id) > 512, !s.store(document, "@timestamp"):
		return http.StatusBadRequest
	}
	s.ids[id] = true
	return http.StatusCreated
}

func (s *formatServer) store(line []byte, timeField string) bool {
	var fields map[string]any
	if json.Unmarshal(line, &fields) != nil || fields[timeField] == nil {
		return false
	}
	s.lines = append(s.lines, fmt.Sprintf("%s %s", fields[timeField], line))
	return true
}
