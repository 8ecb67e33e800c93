package proxy

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hizo/hizo/api/proxy/internal/redact"
)

func decode64(text string) []byte {
	data, _ := base64.StdEncoding.DecodeString(text)
	return data
}

// request sends an HTTP request, and returns the headers and as much of the body as it receives.
// The error is nil only for a complete 2xx response.
func request(t *testing.T, method, url string, header ...string) (http.Header, []byte, error) {
	r, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	must(t, err)
	r.Header.Set("Accept-Encoding", "gzip") // so that net/http does not decode the body
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	resp, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 {
		return resp.Header, nil, fmt.Errorf("%s: %s", resp.Status, body)
	}
	return resp.Header, body, err
}

// A download can contain the API key by coincidence. For example, a tokenizer's vocabulary has
// words that are also used as passwords. The proxy must not silently mask them, because that would
// corrupt the file, as the uri module of Ansible 2.3.0.0 does (ansible/ansible#24073; see also
// #68400).
func TestWithholdingIsNeverSilent(t *testing.T) {
	const file = `{"password":2,"passwords":3}`
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		w.Header().Set("Content-Type", "application/json")
		switch {
		case query.Has("header"):
			w.Header().Set(query.Get("header"), file)
			return
		case query.Has("trailer"):
			w.(http.Flusher).Flush()
			w.Header().Set(http.TrailerPrefix+"X-Late", file)
			return
		case query.Has("binary"):
			w.Header().Set("Content-Type", "application/x-git-upload-pack-result")
		case query.Has("attachment"):
			w.Header().Set("Content-Disposition", "attachment")
		case query.Has("error"):
			w.WriteHeader(http.StatusBadRequest)
		case query.Has("late"):
			w.Write(make([]byte, 2*len(bulkBuffer{})))
		}
		io.WriteString(w, file)
	})
	p := build(t, "http", options, "auth", "header:X-Any", "allow", "* /**")
	b := startBroker(t, p, login("job", "password"))
	for line, want := range map[string]string{
		"GET /vocab.json": "failed", "GET /vocab.json?late": "failed", "POST /a?binary": "failed",
		"POST /a?attachment": "failed", "POST /a": "masked", "GET /a?error": "masked", "GET /a?header=X-A": "masked",
		"GET /a?header=Set-Cookie": "masked", "GET /a?header=X-Password": "masked", "GET /a?trailer": "masked",
	} {
		method, target, _ := strings.Cut(line, " ")
		header, body, err := request(t, method, b.url+target)
		report := b.reports()
		says(t, report, want)
		says(t, report, method+` "/`)
		equal(t, line+": reports", strings.Count(report, "\n"), 1)
		equal(t, line+" fails", err != nil, want == "failed" || target == "/a?error")
		received := strings.ToLower(fmt.Sprint(header, string(body), err))
		equal(t, line+" shows the key", strings.Contains(received, "password"), false)
	}
	_, _, err := request(t, "GET", b.url+"/vocab.json")
	says(t, err, "502 Bad Gateway: hizo: the response contains the upstream's credential")

	for key, want := range map[string]bool{
		"password": true, "correct-horse-battery": true, "20240131120000000": true, "Administrator2024": true,
		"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": false, "3f2a9c0e7b1d4a68b5c2e9f01d7a3c64": false,
	} {
		equal(t, "a warning for "+key, strings.Contains(warnings(t, p, login("job", key)), "ordinary data"), want)
	}
}

// The proxy must reset an HTTP/1.0 connection when a download fails. A normal close would look like
// the end of a complete body (RFC 1945, section 7.2.2).
func TestFailedDownloadResetsHTTP10(t *testing.T) {
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		io.WriteString(w, canary)
	})
	p := build(t, "http", options)
	b := startBroker(t, p, login("job", canary))
	address := listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) { p.Serve(t.Context(), conn, Job{Source: b}) })
	_, err := io.ReadAll(dial(t, address, "GET /models HTTP/1.0\r\n\r\n"))
	equal(t, "the client sees an error", err != nil, true)
}

// No range request returns any byte of the API key. Every range that does not overlap the key is
// served.
func TestRangesRevealNoKey(t *testing.T) {
	file := strings.Repeat(".", 350) + canary + strings.Repeat(".", 350)
	first, last := 350, 350+len(canary)-1
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		if azure := r.Header.Get("X-Ms-Range"); azure != "" {
			r.Header.Set("Range", azure)
		}
		if fixed := r.URL.Query().Get("only"); fixed != "" { // a server that limits the size of a range
			r.Header.Set("Range", fixed)
		}
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(file))
	})
	b := startBroker(t, build(t, "http", options, "allow", "* /**"), login("job", canary))
	for at := first - 3; at <= last+3; at++ {
		for _, c := range []struct {
			method, name, value string
			overlaps            bool
		}{
			{"GET", "Range", fmt.Sprintf("bytes=%d-%[1]d", at), at >= first && at <= last},
			{"GET", "X-Ms-Range", fmt.Sprintf("bytes=%d-%[1]d", at), at >= first && at <= last},
			{"GET", "Range", fmt.Sprintf("bytes= 0%d - %[1]d", at), at >= first && at <= last},
			{"GET", "Range", fmt.Sprintf("bytes=0-1,%d-%[1]d", at), at >= first && at <= last},
			{"GET", "Range", fmt.Sprintf("bytes=0-%d", at), at >= first},
			{"GET", "Range", fmt.Sprintf("bytes=%d-", at), at <= last},
			{"GET", "Range", fmt.Sprintf("bytes=-%d", len(file)-at), at <= last},
		} {
			_, body, err := request(t, c.method, b.url+"/log", c.name, c.value)
			equal(t, fmt.Sprint(c, " fails with ", err), err != nil, c.overlaps)
			equal(t, fmt.Sprint(c, " is reported"), b.reports() != "", c.overlaps)
			if data := body[bytes.LastIndexByte(body, '\n')+1:]; len(bytes.Trim(data, ".")) > 0 {
				t.Errorf("%v: got %q", c, data)
			}
		}
	}
	for _, header := range [][]string{
		{"Range", "bytes=350-355"}, {"Range", "bytes=0-1,3-4"}, {"X-Ms-Range", "none", "Range", "bytes=350-355"},
	} {
		for _, method := range []string{"GET", "POST"} {
			_, _, err := request(t, method, b.url+"/log?only=bytes=350-355", header...)
			says(t, err, "the bytes around this range")
		}
	}
}

// The compressed bytes that a job receives never decode to any part of the API key. This holds for
// every compression format, and wherever the block boundaries fall.
func TestCompressionRevealsNoKey(t *testing.T) {
	type stored struct {
		coding string
		body   []byte
		safe   int // the bytes after this many encode a part of the key
	}
	files := []stored{{"bzip2", decode64(bzip2Canary), 0}}
	for _, formats := range compressions {
		coding, body := compress(formats, []byte(canary))
		files = append(files, stored{coding, body, 0})
		if strings.Contains(formats, ",") {
			continue
		}
		var out bytes.Buffer
		c := newCompressor(formats, &out)
		c.Write(append(generateData(rand.New(rand.NewPCG(1, 1)), 40_000), ' '))
		c.Flush()
		safe := out.Len()
		for _, piece := range []string{canary[:9], canary[9:18], canary[18:]} {
			io.WriteString(c, piece)
			c.Flush()
		}
		c.Close()
		files = append(files, stored{coding, out.Bytes(), safe})
	}
	files = append(files, stored{"br", files[1].body, 0}, stored{"unknown", files[1].body, 0}, // gzip by other names
		stored{"gzip", []byte(canary), 0}, stored{"br, gzip", files[1].body, 0})
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		equal(t, "Accept-Encoding", r.Header.Get("Accept-Encoding"), "identity")
		var n int
		fmt.Sscanf(r.URL.Path, "/v1/models/%d", &n)
		w.Header().Set("Content-Encoding", files[n].coding)
		if r.Header["Range"] != nil {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(files[n].body))
			return
		}
		w.Write(files[n].body[:files[n].safe])
		for _, b := range files[n].body[files[n].safe:] {
			w.(http.Flusher).Flush()
			w.Write([]byte{b})
		}
	})
	b := startBroker(t, build(t, "http", options), login("job", canary))
	for n, file := range files {
		url, what := fmt.Sprint(b.url, "/models/", n), fmt.Sprint(n, " ", file.coding)
		_, body, err := request(t, "GET", url)
		equal(t, what+" fails", err != nil, true)
		equal(t, fmt.Sprint(what, " stops in time, at ", len(body), " of ", file.safe), len(body) <= file.safe, true)
		says(t, b.reports(), "failed")
		if file.coding != "unknown" {
			_, body, err = request(t, "GET", url, "Range", fmt.Sprintf("bytes=%d-%d", file.safe+11, file.safe+14))
			equal(t, what+" fails in a range", err != nil && len(body) == 0, true)
			says(t, b.reports(), "failed")
		}
	}
}

func TestDecodingNeedsLittleMemory(t *testing.T) {
	_, member := compress("gzip", make([]byte, 1<<20))
	_, bomb := compress("gzip", bytes.Repeat(member, 24))
	files := map[string][]byte{
		"gzip, gzip":             bomb,
		"gzip, gzip, gzip, gzip": bomb,
		"zstd":                   []byte("\x28\xb5\x2f\xfd\x00\x88\x01\x00\x00"),      // a window of 128 MiB
		"deflate":                bytes.Repeat([]byte("\x00\x00\x00\xff\xff"), 1<<20), // only empty blocks
	}
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", r.Header.Get("X-Coding"))
		w.Header().Set("Content-Length", fmt.Sprint(len(files[r.Header.Get("X-Coding")])))
		w.Write(files[r.Header.Get("X-Coding")])
	})
	b := startBroker(t, build(t, "http", options), login("job", canary))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, body, err := request(t, "GET", b.url+"/models", "X-Coding", "gzip, gzip")
	runtime.ReadMemStats(&after)
	must(t, err)
	equal(t, "the bytes are the stored ones", bytes.Equal(body, bomb), true)
	equal(t, "24 MiB are searched in 8 MiB", after.TotalAlloc-before.TotalAlloc < 8<<20, true)
	for _, coding := range []string{"gzip, gzip, gzip, gzip", "zstd", "deflate"} {
		_, _, err := request(t, "GET", b.url+"/models", "X-Coding", coding)
		says(t, err, "too much memory")
	}
}

// Google's APIs, such as YouTube Data API v3, take ?key=KEY. Datadog's API v1 and v2 take
// DD-API-KEY, and Django REST framework 3 takes "Authorization: Token KEY" (their API references;
// NVIDIA/OpenShell#708, vectordotdev/vector#2441).
func TestKeyInAnyHeaderOrParameter(t *testing.T) {
	seen := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/malformed":
			conn, _, _ := w.(http.Hijacker).Hijack()
			fmt.Fprintf(conn, "%s\r\n\r\n", r.RequestURI)
			conn.Close()
		case "/login":
			http.Redirect(w, r, "/a?next="+url.QueryEscape(r.RequestURI), http.StatusFound)
		default:
			seen <- fmt.Sprint(r.RequestURI, " ", r.Header)
		}
	}))
	defer server.Close()
	options := map[string]string{"url": server.URL, "tls": "disable", "allow": "GET /**"}
	for _, c := range []struct{ auth, target, header, want string }{
		{"query:key", "/a?key=" + pass + "&b=%2f", "A: b", "/a?b=%2f&key=" + url.QueryEscape(canary) + " "},
		{"query:key", "/a?k%65y=other", bearer, "/a?key=" + url.QueryEscape(canary) + " "},
		{"header:DD-API-KEY", "/a", "dd-api-key: " + pass, "Dd-Api-Key:[" + canary + "]"},
		{"header:Authorization:Token", "/a", "Authorization: Token " + pass, "Authorization:[Token " + canary + "]"},
		{"header:Cookie:session=", "/a", "Cookie: session=" + pass, "Cookie:[session=" + canary + "]"},
	} {
		b := startBroker(t, build(t, "http", options, "auth", c.auth), login("job", canary))
		if got := raw(t, b, "GET "+c.target, c.header); !strings.Contains(got, "200 OK") {
			t.Fatalf("%s: %s", c.auth, got)
		}
		got := <-seen
		says(t, got, c.want)
		equal(t, "the server gets the pass", strings.Contains(got, pass), false)
	}
	// When the test ends, the test broker checks that the key appeared in no response, error or
	// report.
	p := build(t, "http", options, "auth", "query:key", "check", "/malformed")
	b := startBroker(t, p, login("job", canary))
	says(t, raw(t, b, "GET /malformed", bearer), ": the response is not valid HTTP\n")
	says(t, raw(t, b, "GET /login", bearer), "key%3D****")
	_, err := p.Check(t.Context(), login("job", canary))
	says(t, err, ": the response is not valid HTTP")
	server.Close()
	says(t, raw(t, b, "GET /a", bearer), "no response from")
}

// A WSGI server reads Accept_Encoding as Accept-Encoding (PEP 3333; wsgiref of Python 3.11).
func TestRemovedRequestHeaders(t *testing.T) {
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header) })
	b := startBroker(t, build(t, "http", options, "allow", "* /**"), login("job", canary))
	for header, want := range map[string]bool{
		"Accept_Encoding: ": false, "accept.encoding: ": false, "Grpc-Accept-Encoding: ": false, "TE: ": false,
		"Accept_Charset: ": false, "X_Ms_Range: ": false, "Sec_WebSocket_Extensions: ": false, "X_Host: ": false,
		"Proxy: ": false, "Forwarded: ": false, "X-Forwarded-For: ": false, "Accept: a/b;Charset=IBM037;": false,
		"Accept: a/b;charset=UTF-8;": true, "X-Hostname: ": true, "X-Host-Id: ": true, "Proxy-Name: ": true,
	} {
		equal(t, header, strings.Contains(raw(t, b, "POST /a", bearer, header+"marker"), "marker"), want)
	}
}

// A key must be masked however a server escapes it. Gson writes "=" as \u003d, and System.Text.Json
// writes "+" as \u002B. Python 3.11's urllib.parse.quote escapes both characters but keeps "/". The
// charset can vary too, because servers choose it from the Accept header.
func TestEscapedKeysAreMasked(t *testing.T) {
	for _, key := range []string{"Ab3+xY9/kLm2Qw8rT5vZ1nC7pD4=", "/b3+xY9&kLm2Qw8%T5v", "3f2a9c0e7b1d4a68"} {
		scrub := redact.New([]byte(key))
		for _, format := range []string{
			`%c`, `\u%04x`, `\u%04X`, `\\u%04x`, `\x%02x`, `\%c`, `%%%02X`, `%%%02x`, `%%25%02X`, `&#%d;`, `&#x%04X;`,
		} {
			for _, escaped := range []string{"=", "+", "/", "+=", "&%", "+/=&%"} {
				text := ""
				for _, c := range key {
					if strings.ContainsRune(escaped, c) {
						text += fmt.Sprintf(format, c)
					} else {
						text += string(c)
					}
				}
				for _, unit := range []string{"?", "?\x00", "\x00?", "?\x00\x00\x00", "\x00\x00\x00?"} {
					encode := func(text string) (wide string) {
						for _, c := range text {
							wide += strings.Replace(unit, "?", string(c), 1)
						}
						return wide
					}
					var out strings.Builder
					from := iotest.OneByteReader(strings.NewReader(encode("a " + text + " b")))
					must(t, scrub.Copy(&out, from, func(redact.Match) error { return nil }))
					if want := encode("a " + strings.Repeat("*", len(text)) + " b"); out.String() != want {
						t.Fatalf("%q in %q: got %q", text, unit, out.String())
					}
				}
				other := strings.Replace(text, "3", "4", 1)
				equal(t, "another key", scrub.Text(other), other)
			}
		}
	}
}

// Range responses must not carry checksum headers. Azure Blob Storage sends the Content-MD5 of a
// range (REST API, "Get Blob"), and the checksum of a one-byte range reveals that byte.
func TestRangesHaveNoDigests(t *testing.T) {
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		for _, name := range []string{"Content-MD5", "Digest", "X-Amz-Checksum-Crc32"} {
			w.Header().Set(name, "checksum")
		}
		w.Header().Set("Etag", `"v1"`)
		w.Header().Set("Trailer", "Content-Digest")
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(strings.Repeat(".", 1000)))
		w.Header().Set("Content-Digest", "checksum")
	})
	b := startBroker(t, build(t, "http", options), login("job", canary))
	for _, method := range []string{"GET", "HEAD"} {
		says(t, raw(t, b, method+" /models", bearer), "Content-Md5: checksum")
		for _, header := range []string{
			"Range: bytes=5-5", "Range: bytes= 5-5", "Range: bytes=1-1,5-5", "X-Ms-Range: 5",
		} {
			got := raw(t, b, method+" /models", bearer, header)
			says(t, got, `Etag: "v1"`)
			equal(t, method+" with "+header+" has a digest", strings.Contains(got, "checksum"), false)
		}
	}
}

// HTTP/1.0 is rejected on a Unix socket because a client could not detect a truncated body. curl
// 7.88 with --http1.0 treats the end of the stream as the normal end of the body.
func TestUnixSocketRejectsHTTP10(t *testing.T) {
	p := build(t, "http", startAPI(t, false, func(http.ResponseWriter, *http.Request) {}))
	b := startBroker(t, p, login("job", canary))
	t.Chdir(t.TempDir()) // the full path may be too long for a socket
	listen(t, "unix", "socket", func(conn net.Conn) { p.Serve(t.Context(), conn, Job{Source: b}) })
	for version, want := range map[string]string{"1.0": " 505 ", "1.1": " 200 "} {
		conn, err := net.Dial("unix", "socket")
		must(t, err)
		fmt.Fprintf(conn, "GET /models HTTP/%s\r\nHost: a\r\nConnection: close\r\n\r\n", version)
		got, _ := io.ReadAll(conn)
		conn.Close()
		says(t, string(got), want)
	}
}

// Azure Storage takes the position of a write from the range (Put Page and Put Range, API version
// 2025-11-05).
func TestRangesOfWritesAreUnchanged(t *testing.T) {
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Get("Range"), r.Header.Get("X-Ms-Range"))
	})
	b := startBroker(t, build(t, "http", options, "allow", "* /**"), login("job", canary))
	for _, method := range []string{"PUT", "PATCH", "POST", "DELETE"} {
		for _, name := range rangeHeaders {
			_, body, err := request(t, method, b.url+"/disk", name, "bytes=1000-1001")
			must(t, err)
			equal(t, method+" with "+name, string(body), "bytes=1000-1001")
		}
	}
}

func TestRangesComeFromOneVersion(t *testing.T) {
	var version atomic.Int32
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		file := strings.Repeat(fmt.Sprint(version.Add(1)), 4000)
		if r.URL.Path == "/v1/page" {
			w.Header().Set("Content-Type", "application/json")
			file = `["https://` + r.Host + `/v1/a"]`
		}
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(file))
	})
	b := startBroker(t, build(t, "http", options, "allow", "* /**", "links", "/page"), login("job", canary))
	if _, body, err := request(t, "GET", b.url+"/file", "Range", "bytes=0-3,3000-3003"); err == nil {
		t.Errorf("ranges of a file that has changed: %q", body)
	}
	for _, value := range []string{"bytes=5-", "bytes= 5-"} {
		_, body, err := request(t, "GET", b.url+"/page", "Range", value)
		must(t, err)
		equal(t, value+" of a rewritten page", string(body), `["`+b.url+`/a"]`)
	}
}
