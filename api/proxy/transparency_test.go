package proxy

import (
	"bufio"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"mime"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/zstd"
)

var httpCases = flag.Int("http-cases", 120, "number of generated requests for each protocol in TestHTTPIsTransparent")

// Go has no bzip2 encoder. These come from Python's bz2.compress, in base64. The first is a
// repeated line of text, and the second is a line with the canary.
const (
	bzip2Archive = "QlpoOTFBWSZTWTwjYK4AAonRgAAQQAAuYJ0AIABwQDQAFKo0DRpyRckWCLJFgi0RbkXZF4Ra" +
		"IskXxF6RaItEX4u5IpwoSB4RsFcA"
	bzip2Canary = "QlpoOTFBWSZTWYv4rU4AAAvfgAAQQQia8AgEJRAzCxDgIAAxQADQAAFEaBmkNPUbSPyoqJsb" +
		"sEBzSm/Vaqbm1mAgAp/F3JFOFCQi/itTgA=="
)

type compressor interface {
	io.WriteCloser
	Flush() error
}

func newCompressor(format string, to io.Writer) (c compressor) {
	switch format {
	case "gzip", "x-gzip":
		c, _ = gzip.NewWriterLevel(to, gzip.BestSpeed)
	case "deflate":
		c, _ = zlib.NewWriterLevel(to, zlib.BestSpeed)
	case "raw deflate":
		c, _ = flate.NewWriter(to, flate.BestSpeed)
	case "br":
		c = brotli.NewWriterOptions(to, brotli.WriterOptions{Quality: 2, LGWin: 16})
	case "zstd":
		c, _ = zstd.NewWriter(to, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
			zstd.WithWindowSize(1<<16))
	}
	return c
}

// compressions lists the values of Content-Encoding that tests can produce.
var compressions = []string{"gzip", "x-gzip", "deflate", "raw deflate", "br", "zstd", "gzip, br", "zstd, deflate, gzip"}

// compress returns the value of Content-Encoding, and the body.
func compress(formats string, data []byte) (string, []byte) {
	for format := range strings.SplitSeq(formats, ", ") {
		var out bytes.Buffer
		c := newCompressor(format, &out)
		c.Write(data)
		c.Close()
		data = out.Bytes()
	}
	return strings.ReplaceAll(formats, "raw ", ""), data
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// generateData returns text, binary data or a run of letters.
func generateData(r *rand.Rand, size int) []byte {
	alphabet := pick(r, "ab \n", "abcdefghijklmnopqrstuvwxyz0123456789", "\x00\x01\xff\x80{}\"/")
	data := make([]byte, size)
	for i := range data {
		data[i] = alphabet[r.IntN(len(alphabet))]
	}
	return data
}

// describe sends a request, and returns a textual description of the response or the error.
func describe(client *http.Client, r *http.Request) string {
	var out strings.Builder
	resp, err := client.Transport.RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
			fmt.Fprintln(&out, status, header)
			return nil
		},
	})))
	if err != nil {
		return "error: " + err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if _, parameters, _ := mime.ParseMediaType(resp.Header.Get("Content-Type")); parameters["boundary"] != "" {
		body = bytes.ReplaceAll(body, []byte(parameters["boundary"]), nil) // the server chooses it at random
		resp.Header.Set("Content-Type", "multipart")
	}
	if resp.StatusCode == http.StatusNoContent || resp.StatusCode == http.StatusNotModified {
		err = nil // in HTTP/2, net/http expects a body of the stated length
	}
	if err != nil {
		body = nil // the proxy withholds the last word of a truncated body
	}
	if len(resp.Trailer) > 0 {
		resp.Header.Del("Content-Length") // HTTP/1.1 cannot have both
	}
	fmt.Fprintf(&out, "%d %v\n%d bytes %x, failed: %t\n%v", resp.StatusCode, resp.Header, len(body),
		sha256.Sum256(body), err != nil, resp.Trailer)
	return out.String()
}

// generatedResponse serves a pseudorandom response, using the request's X-Case header as the seed.
// The X-Request response header describes the request that the server received.
func generatedResponse(w http.ResponseWriter, in *http.Request) {
	seed, _ := strconv.ParseUint(in.Header.Get("X-Case"), 10, 64)
	r, header := rand.New(rand.NewPCG(seed, 2)), w.Header()
	upload, _ := io.ReadAll(in.Body)
	seen := in.Header.Clone()
	// Ignore the request headers that the proxy is documented to change.
	for _, name := range []string{"Authorization", "Accept-Encoding", "Range", "Connection"} {
		seen.Del(name)
	}
	if in.Header["Range"] == nil && r.IntN(8) == 0 {
		header.Set("Link", "<https://cdn.test/a.css>; rel=preload")
		w.WriteHeader(pick(r, http.StatusProcessing, http.StatusEarlyHints))
		clear(header)
	}
	header.Set("X-Request", fmt.Sprintf("%s %s %q %x %q",
		in.Method, in.RequestURI, seen, sha256.Sum256(upload), in.Trailer))
	header["Date"] = pick(r, nil, []string{"Mon, 02 Jan 2006 15:04:05 GMT"})
	header["Content-Type"] = pick(r, nil, []string{"text/html"}, []string{"application/json"}, []string{"a/b"})
	for range r.IntN(4) {
		header.Add(pick(r, "X-A", "X-Envoy-Upstream-Service-Time", "Proxy-Status", "Accept-Ranges", "Location", "Vary",
			"Www-Authenticate", "Content-Disposition"), pick(r, "", "a, b", "https://cdn.test/%7e/{a}?b=ä", "bytes"))
	}
	body := generateData(r, pick(r, 0, 1, 30, 100, 1000, 1000, 5000, 5000, pick(r, 5000, 5000, 140_000)))
	switch r.IntN(8) {
	case 0, 1:
		var coding string
		coding, body = compress(pick(r, compressions...), body)
		header.Set("Content-Encoding", coding)
	case 2: // the data does not have the format
		header.Set("Content-Encoding", pick(r, "identity", "xz", "aws-chunked", "gzip", "br", "zstd"))
	case 3:
		header.Set("Content-Encoding", "bzip2")
		body = decode64(bzip2Archive)
	}
	// Don't use ServeContent for multiple ranges of an empty file. It would write invalid parts,
	// which the proxy rejects.
	if ranges := in.Header.Get("Range"); ranges != "" && r.IntN(8) > 0 &&
		(len(body) > 0 || !strings.Contains(ranges, ",")) {
		header.Set("Etag", `"v1"`)
		http.ServeContent(w, in, "", time.Time{}, bytes.NewReader(body))
		return
	}
	status := pick(r, 200, 200, 200, 201, 204, 205, 206, 301, 304, 307, 401, 404, 416, 429, 500, 200+r.IntN(800))
	if status == http.StatusPartialContent && in.Header["Range"] != nil {
		status = http.StatusOK
	}
	hasBody := status != http.StatusNoContent && status != http.StatusNotModified && in.Method != http.MethodHead
	ending := pick(r, "length", "length", "chunks", "trailers", "late trailers", "truncated", "truncated chunks")
	if ending == "length" || ending == "truncated" {
		header.Set("Content-Length", fmt.Sprint(len(body)+len(ending)-len("length")))
	} else if ending == "trailers" && hasBody {
		header.Set("Trailer", "X-Sum")
	}
	w.WriteHeader(status)
	w.(http.Flusher).Flush()
	for len(body) > 0 && hasBody {
		n := 1 + r.IntN(len(body))
		w.Write(body[:n])
		w.(http.Flusher).Flush()
		body = body[n:]
	}
	switch {
	case !hasBody:
	case ending == "trailers":
		header.Set("X-Sum", "1")
	case ending == "late trailers":
		header.Set(http.TrailerPrefix+"X-Late", "2")
	case strings.HasPrefix(ending, "truncated"):
		panic(http.ErrAbortHandler)
	}
}

func generatedRequest(t *testing.T, seed uint64, base, authorization string) *http.Request {
	r := rand.New(rand.NewPCG(seed, 1))
	target := "/files"
	for range r.IntN(3) {
		target += "/" + pick(r, "a", "top%205%25.csv", "a;b.txt", "a%2Fb", "%C3%A4", "%7e", "a%3Fb%23c",
			"a%5Cb", "a+b", ".a", "100%25ab", "a=b,c@d:e", "a%EF%BC%8F1", "(a)!*'")
	}
	target += pick(r, "", "", "/", "?", "?a=1&a=2", "?100%", "?a=%2f;b&&=", "?%zz=+")
	method := pick(r, "GET", "GET", "GET", "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
	var body io.Reader
	chunked := r.IntN(3) == 0
	if method[0] == 'P' {
		if body = bytes.NewReader(generateData(r, pick(r, 0, 10, 10, 10, 5000, pick(r, 5000, maxReplay+1)))); chunked {
			body = io.MultiReader(strings.NewReader("a"), body)
		}
	}
	in, err := http.NewRequestWithContext(t.Context(), method, base+target, body)
	must(t, err)
	if body != nil && chunked {
		in.Trailer = http.Header{"X-Checksum": {"3"}}
	}
	in.Header = http.Header{
		"Authorization": {authorization}, "X-Case": {fmt.Sprint(seed)}, "User-Agent": {pick(r, "", "job")},
	}
	for range r.IntN(3) {
		name, value, _ := strings.Cut(pick(r, "Accept: */*", "Accept-Encoding: gzip, br", "X-B: ä", "X-B: ",
			"Te: trailers", `If-Range: "v1"`, `If-Range: "v0"`, `If-None-Match: "v1"`, `If-Match: "v0"`), ": ")
		in.Header[name] = []string{value}
	}
	if body == nil && method != "DELETE" && method != "OPTIONS" && r.IntN(3) > 0 {
		var ranges []string
		for range pick(r, 1, 1, 1, 2, 3) {
			a, n := r.IntN(pick(r, 1, 40, 1100, 6000)), r.IntN(pick(r, 1, 8, 200, 200_000))
			ranges = append(ranges,
				pick(r, fmt.Sprint(a, "-", a+n), fmt.Sprint(a, "-", a+n), fmt.Sprint(a, "-"), fmt.Sprint("-", n+1)))
		}
		unit := pick(r, "bytes=", "bytes=", "bytes=", "bytes=", "bytes= ", "items=")
		in.Header.Set("Range", unit+strings.Join(ranges, ","))
	}
	return in
}

// A job gets the same status, headers and bytes with and without the proxy, apart from the list in
// docs/reference/proxy-protocols.md. The generated cases include these of real software:
//   - HfFileSystem of huggingface_hub 2.8.0 takes any successful response for the range it asked
//     for (HfFileSystemFile._fetch_range).
//   - Flask 3.1.3 serves a stored .tar.gz or .bz2 file with Content-Encoding, whatever the
//     request's Accept-Encoding (werkzeug.utils.send_file).
//   - MLflow 3.18.2 puts the names of artifacts, such as "top 5%.csv" and "a;b.txt", into the path.
//   - Gitea 1.25.5 responds with 401 to an LFS request for a missing repository.
func TestHTTPIsTransparent(t *testing.T) {
	for _, http2 := range []bool{true, false} {
		options := startAPI(t, http2, generatedResponse)
		b := startBroker(t, build(t, "http", options, "allow", "* /files/**"), login("job", canary))
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(options["ca"]))
		client := &http.Client{Transport: &http.Transport{
			TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true, DisableCompression: true,
		}}
		defer client.CloseIdleConnections()
		for seed := range uint64(*httpCases) {
			direct := generatedRequest(t, seed, options["url"], "Bearer "+canary)
			want := describe(client, direct)
			if got := describe(client, generatedRequest(t, seed, b.url, "Bearer other")); got != want {
				t.Fatalf("HTTP/2 %t, case %d, %s %s, range %q:\ngot  %s\nwant %s", http2, seed,
					direct.Method, direct.URL, direct.Header["Range"], got, want)
			}
		}
		equal(t, "reports", b.reports(), "")
	}
}

// The proxy forwards each chunk of a streaming response before the server sends the next, even if
// the chunk does not end in a newline. llama.cpp b9222 streams server-sent events. Other model
// servers stream plain words or JSON objects.
func TestStreamsAreNotDelayed(t *testing.T) {
	received := make(chan struct{})
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		to, flush := io.Writer(w), func() error { return nil }
		if coding := r.FormValue("coding"); coding != "" {
			w.Header().Set("Content-Encoding", coding)
			c := newCompressor(coding, w)
			defer c.Close()
			to, flush = c, c.Flush
		}
		for range 3 {
			io.WriteString(to, r.FormValue("piece"))
			flush()
			w.(http.Flusher).Flush()
			select {
			case <-received:
			case <-r.Context().Done():
			}
		}
	})
	long := "sk-" + strings.Repeat("a1B2", 40) + "c"
	b := startBroker(t, build(t, "http", options), login("job", canary))
	plain := startBroker(t, build(t, "http", options, "auth", "header:X-Any"), login("job", long))
	for _, c := range []struct{ url, piece, coding string }{
		{b.url, "word ", ""}, {b.url, "語", ""}, {b.url, "data: a\n\n", "gzip"}, {plain.url, "word ", ""},
		{plain.url, `{"a":1}`, ""},
	} {
		resp, err := (&http.Client{Timeout: patience}).PostForm(c.url+"/echo", map[string][]string{
			"piece": {c.piece}, "coding": {c.coding},
		})
		must(t, err)
		for from, i := bufio.NewReader(resp.Body), 0; i < 3; i++ {
			got := make([]byte, len(c.piece))
			_, err := io.ReadFull(from, got)
			must(t, err)
			equal(t, "piece", string(got), c.piece)
			received <- struct{}{}
		}
		resp.Body.Close()
	}
}

// A 401 for one path must not be treated as a rejection of the API key. Gitea 1.25.5 responds with
// 401 to an LFS request for a missing repository, even if the key is valid.
func TestUnauthorizedPathIsNoRejectedLogin(t *testing.T) {
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/models/missing" {
			http.Error(w, "no repository for "+r.Header.Get("Authorization"), http.StatusUnauthorized)
		}
	})
	b := startBroker(t, build(t, "http", options), login("job", canary))
	says(t, raw(t, b, "GET /models", bearer), "200 OK")
	says(t, raw(t, b, "GET /models/missing", bearer), "no repository for Bearer ****")
	equal(t, "rejected logins", b.rejected.Load(), 0)
}

// The proxy preserves %2F in a path, even if the path also has bytes that the client should have
// escaped. curl 7.88 sends such bytes unescaped.
func TestUnescapedBytesKeepEscapedSlashes(t *testing.T) {
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RequestURI) })
	b := startBroker(t, build(t, "http", options), login("job", canary))
	says(t, raw(t, b, "GET /models/a%2Fb/{ä}", bearer), "/v1/models/a%2Fb/%7B%C3%A4%7D")
}
