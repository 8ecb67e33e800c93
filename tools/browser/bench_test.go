package browser

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

var browsers = flag.Int("browsers", 100, "connections that the open pages of the benchmark share")

// BenchmarkPage measures the performance figures in docs/operate/web-ui.md on the leader of a three-node
// cluster. Run it once, with -benchtime 1x.
func BenchmarkPage(b *testing.B) {
	const secrets, writers, pages, people = 20_000, 50, 500, 20
	c := Start(b)
	var sessions []*http.Cookie
	for i := range people {
		sessions = append(sessions, benchSession(b, c, fmt.Sprint("reader", i)))
	}
	trust := turnOnHTTPS(b, c)
	connect := func() *http.Transport {
		return &http.Transport{TLSClientConfig: trust.Clone(), ForceAttemptHTTP2: true}
	}
	leader, browser := c.Leader(b), connect()
	report := func(value, limit float64, unit string) {
		b.Logf("%.1f %s; the limit is %.1f", value, unit, limit)
		if value >= limit {
			b.Fail()
		}
	}
	get := func(path string, session *http.Cookie, header, value string) io.ReadCloser {
		r, err := http.NewRequestWithContext(b.Context(), http.MethodGet, c.NodeURL(leader)+path, nil)
		must(b, err)
		r.AddCookie(session)
		r.Header.Set(header, value)
		got, err := browser.RoundTrip(r)
		must(b, err)
		if got.StatusCode != http.StatusOK {
			b.Fatalf("%s: %s", path, got.Status)
		}
		return got.Body
	}
	size := func(body io.ReadCloser) int64 {
		defer body.Close()
		n, err := io.Copy(io.Discard, body)
		must(b, err)
		return n
	}

	c.Hizo(b, "vault", "create", "ml")
	c.Hizo(b, "pipeline", "create", "ml/train")
	put := func(i int) {
		if err := c.Call(leader, "SecretService/Put", object{
			"vault": "ml", "path": fmt.Sprint("s", i), "text": object{"password": "x"},
		}, nil); err != nil {
			b.Error(err)
		}
	}
	var writing sync.WaitGroup
	for first := range writers {
		writing.Go(func() {
			for i := first; i < secrets && !b.Failed(); i += writers {
				put(i)
			}
		})
	}
	writing.Wait()

	// Each page is loaded right after a write, so that no cache can hide its cost.
	times := map[string][]time.Duration{}
	for i := range 101 {
		for _, path := range []string{"/", "/secrets", "/search?kind=secret"} {
			put(i)
			begin := time.Now()
			size(get(path, sessions[i%people], "Accept", "text/html"))
			times[path] = append(times[path], time.Since(begin))
		}
	}
	median := func(path string) float64 { return slices.Sorted(slices.Values(times[path]))[50].Seconds() * 1000 }
	report(median("/"), 100, "ms for the overview (median)")
	report(median("/secrets"), 1.5*median("/search?kind=secret"),
		"ms for the first page of secrets (median; at most 1.5 times a list of names)")

	var sum int64
	for _, name := range []string{"hizo.css", "hizo.js", "checker.js", "icon.svg"} {
		sum += size(get("/assets/"+name, sessions[0], "Accept-Encoding", "gzip"))
	}
	report(float64(sum)/1e3, 100, "KB of assets, as sent")

	before := residentMB(b, c.nodes[leader].pid)
	var streams []*bufio.Reader
	event := func(stream *bufio.Reader) {
		line, err := stream.ReadString('\n')
		if _, _ = stream.Discard(1); err != nil || strings.Contains(line, `"problem":`) {
			b.Fatalf("a stream has ended: %s %v", line, err)
		}
	}
	paths := []string{"/", "/pipeline?name=ml/train", "/secret?name=ml/s1", "/secrets", "/cluster"}
	for i := range pages {
		if i%(pages / *browsers) == 0 {
			browser = connect()
		}
		streams = append(streams,
			bufio.NewReader(get(paths[i/people%len(paths)], sessions[i%people], "Accept", "text/event-stream")))
		event(streams[i])
	}
	most := before
	// Trigger an update of the overview and the cluster page.
	c.Hizo(b, "cluster", "quarantine", map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[leader])
	for _, stream := range slices.Repeat(streams, 2) { // read two events, updates or heartbeats, from each stream
		event(stream)
		most = max(most, residentMB(b, c.nodes[leader].pid))
	}
	report(most-before, 50, fmt.Sprintf("MB of resident memory for %d open pages in %d browsers, on top of %.0f", pages,
		*browsers, before))
}

// benchSession creates a user and logs the user in with a login link. It does not use a password,
// because the server would retain the memory that Argon2 allocated. That memory would distort the
// measurement of how much the pages use.
func benchSession(b *testing.B, c *Cluster, user string) *http.Cookie {
	c.Hizo(b, "user", "create", user, "--no-password")
	for _, role := range allRoles {
		c.Hizo(b, "role", "grant", role, user)
	}
	now := time.Now().UnixMilli()
	id := fmt.Sprintf("%08x-%04x-7000-8000-000000000000", now>>16, now&0xffff) // a UUIDv7
	got, err := http.PostForm(c.URL+"/link", map[string][]string{
		"request-id": {id}, "code": {c.linkCode(b, user, "--login")},
	})
	must(b, err)
	defer got.Body.Close()
	if len(got.Cookies()) != 1 {
		b.Fatalf("login of %s: %s", user, got.Status)
	}
	return got.Cookies()[0]
}

func residentMB(b *testing.B, pid int) float64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	must(b, err)
	kib, err := strconv.ParseFloat(string(regexp.MustCompile(`VmRSS:\s*(\d+)`).FindSubmatch(status)[1]), 64)
	must(b, err)
	return kib * 1024 / 1e6
}
