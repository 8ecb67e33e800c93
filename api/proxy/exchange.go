package proxy

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/proxy/internal/redact"

	"github.com/hizo/hizo/crypto/secret"
)

// Special status values that serve returns in place of an HTTP error status.
const (
	statusSent    = -1 // the job has the server's response
	statusAborted = -2 // the job has a part of the response, so its connection must be aborted
)

// unsafeError is the reason why the proxy blocks a response body that the server sent.
type unsafeError string

func (e unsafeError) Error() string { return string(e) }

const errWithheld = unsafeError("the response contains the upstream's credential, so the broker withholds it: " +
	"if the credential also occurs in ordinary data, replace it with a random one")

// exchange holds the state of one HTTP request that the proxy has allowed a job to make, and of the
// server's response.
type exchange struct {
	*httpAPI
	w          http.ResponseWriter
	in, out    *http.Request // the job's request, and the request for the server without the key
	conn       net.Conn
	job        Job
	root, path string // see authenticate
	streamed   bool   // the request's body is not buffered, so it can be sent only once

	// The following fields belong to the current credential.
	ctx       context.Context
	user, key secret.Bytes
	scrub     *redact.Scrubber

	dropDigests bool // the request has a range, or the body is rewritten; see digestHeader
	started     bool // the job has received the response's headers
	masked      bool // the masking of the key has been reported
}

// response is the server's response, and the function that copies its body to the job.
type response struct {
	*http.Response
	copyBody func(to io.Writer) error
}

// run forwards the request. If the server responds with 401 and a newer API key is available, run
// retries once with that key. The return values have the same meaning as those of serve.
func (x *exchange) run() (status int, err error) {
	c, err := x.job.Source.Acquire(x.in.Context(), nil)
	if err != nil {
		return http.StatusServiceUnavailable, err
	}
	fresh, status, err := x.attempt(c, true)
	if fresh != nil {
		_, status, err = x.attempt(fresh, false)
	}
	return status, err
}

// attempt forwards the request once with the credential c, and then calls c.Release. If `refresh`
// is true and the server rejects c, attempt may return a newer credential for the caller to retry
// with.
func (x *exchange) attempt(c *Credential, refresh bool) (fresh *Credential, status int, err error) {
	defer c.Release()
	if x.key, err = x.httpAPI.key(c.Fields); err != nil {
		return nil, http.StatusServiceUnavailable, err
	}
	ctx, cancel := c.untilEnd(x.in.Context())
	defer cancel()
	// closing the connection also unblocks a write to a job that has stopped reading
	defer context.AfterFunc(ctx, func() { _ = x.conn.Close() })()
	x.ctx, x.user = ctx, c.Fields["username"]
	x.scrub = x.scrubber(x.user, x.key)
	defer x.scrub.Wipe()

	resp, err := x.fetch()
	if err != nil {
		return nil, http.StatusBadGateway, x.scrubError(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusUnauthorized && refresh {
		if fresh, err = x.newerCredential(c); fresh != nil || err != nil {
			return fresh, http.StatusServiceUnavailable, err
		}
	}
	rejected := x.judgeLogin(resp.StatusCode)
	if rejected {
		x.job.Source.Rejected()
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		err = x.relayWebSocket(resp.Response)
	} else {
		err = x.respond(resp)
	}
	switch {
	case err == nil && rejected:
		return nil, statusSent, errRejected
	case err == nil:
		return nil, statusSent, nil
	case ctx.Err() != nil: // the job has disconnected, or has lost its access
		return nil, statusAborted, nil
	case x.started:
		return nil, statusAborted, fmt.Errorf("the response to %s is incomplete: %w", x, x.scrubError(err))
	}
	return nil, http.StatusBadGateway, x.scrubError(err)
}

// String returns the request's method and path for use in messages, with the API key masked.
func (x *exchange) String() string {
	return fmt.Sprintf("%s %.200q", x.in.Method, x.scrub.Text(x.path))
}

// scrubError masks the key in an error, which may quote a malformed response.
func (x *exchange) scrubError(err error) error { return errors.New(x.scrubText(err.Error())) }

// newerCredential returns a credential whose API key differs from the key in `rejected`, or nil if
// there is none.
func (x *exchange) newerCredential(rejected *Credential) (*Credential, error) {
	fresh, err := x.job.Source.Acquire(x.ctx, rejected)
	if err != nil {
		return nil, fmt.Errorf("%w, and no newer one is available: %w", errRejected, err)
	}
	key, err := x.httpAPI.key(fresh.Fields)
	if err == nil && !key.Equal(x.key) {
		if !x.streamed {
			return fresh, nil
		}
		x.w.Header().Set("Retry-After", "0")
		err = errors.New("the credential has just changed: send the request again")
	}
	fresh.Release()
	return nil, err
}

// success identifies a request that the server has accepted.
type success struct {
	key, path uint64 // hashes
	at        time.Time
}

var hashSeed = maphash.MakeSeed()

// judgeLogin reports whether an HTTP status means that the server has rejected the API key. A 401
// is ambiguous, because servers also use it for missing or forbidden resources. If the server
// accepted the same key for another path within the last minute, judgeLogin attributes the 401 to
// the resource and returns false.
func (x *exchange) judgeLogin(status int) (rejected bool) {
	now := success{maphash.Bytes(hashSeed, x.key.Reveal()), maphash.String(hashSeed, x.path), time.Now()}
	if status < 300 {
		x.lastSuccess.Store(&now)
	}
	last := x.lastSuccess.Load()
	return status == http.StatusUnauthorized &&
		(last == nil || last.key != now.key || last.path == now.path || now.at.Sub(last.at) > time.Minute)
}

// roundTrip sends a request to the server, and forwards informational responses such as 103.
func (x *exchange) roundTrip(r *http.Request) (*http.Response, error) {
	var mu sync.Mutex // the callback runs in another goroutine, even after a canceled call returns
	forward := x.in.ProtoAtLeast(1, 1) && !x.started
	defer func() {
		mu.Lock()
		defer mu.Unlock()
		forward = false
	}()
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		mu.Lock()
		defer mu.Unlock()
		if forward && status != http.StatusContinue {
			maps.Copy(x.w.Header(), x.responseHeader(http.Header(header)))
			x.w.WriteHeader(status)
			clear(x.w.Header())
		}
		return nil
	}}
	return x.send(httptrace.WithClientTrace(x.ctx, trace), r, x.user, x.key)
}

// whole wraps resp in a response that forwards the entire body to the job.
func (x *exchange) whole(resp *http.Response) response {
	if isBodiless(resp.StatusCode) { // in HTTP/2, net/http would expect a body of the stated length
		return response{resp, func(io.Writer) error { return nil }}
	}
	codings, rewrite, found := contentCodings(resp.Header), x.linkRewriter(resp), x.reportMask
	if len(codings) > 0 && (rewrite == nil || len(codings) > 1 || !isCompressed(resp.Header)) {
		return response{resp, func(to io.Writer) error { return x.copyEncoded(to, resp.Body, codings) }}
	}
	if rewrite == nil {
		if x.isDownload(resp) {
			found = x.withhold
		}
		return response{resp, func(to io.Writer) error { return x.scrub.Copy(to, resp.Body, found) }}
	}
	resp.ContentLength, x.dropDigests = -1, true
	deleteHeaders(resp.Header, "Content-Length", "Accept-Ranges", "Content-Encoding")
	return response{resp, func(to io.Writer) error {
		return x.decode(resp.Body, codings, func(page io.Reader) error {
			masked := x.scrub.Scan(page, found)
			defer masked.Close()
			return rewrite(to, masked)
		})
	}}
}

func isBodiless(status int) bool {
	return status == http.StatusNoContent || status == http.StatusNotModified
}

func deleteHeaders(header http.Header, names ...string) {
	for _, name := range names {
		header.Del(name)
	}
}

// mediaType returns a response's content type in lowercase, without parameters.
func mediaType(header http.Header) string {
	media, _, _ := strings.Cut(header.Get("Content-Type"), ";")
	return strings.ToLower(strings.TrimSpace(media))
}

// isDownload reports whether a response may be stored data, such as a file, which masking the API
// key would corrupt. Every successful response is treated as a download, except a text response
// that has no Content-Disposition header and answers a method other than GET.
func (x *exchange) isDownload(resp *http.Response) bool {
	media := mediaType(resp.Header)
	text := media == "" || strings.HasPrefix(media, "text/") || strings.HasSuffix(media, "json") ||
		strings.HasSuffix(media, "xml")
	return resp.StatusCode < 300 &&
		(x.in.Method == http.MethodGet || !text || resp.Header["Content-Disposition"] != nil)
}

// withhold is called when the API key is found in a response that must be blocked. It notifies the
// Source and returns errWithheld, which fails the request.
func (x *exchange) withhold(redact.Match) error {
	x.job.Source.Withheld(fmt.Sprintf("the response to %s contains the credential, so the request has failed", x))
	return errWithheld
}

// reportMask is called when the API key is masked in a response. It notifies the Source, at most
// once per response, and returns nil so that forwarding continues.
func (x *exchange) reportMask(redact.Match) error {
	if !x.masked {
		x.masked = true
		x.job.Source.Withheld(fmt.Sprintf("the response to %s contains the credential, which was masked", x))
	}
	return nil
}

// scrubText masks the API key in a text from the server. If the text contained the key, it calls
// reportMask.
func (x *exchange) scrubText(text string) string {
	masked := x.scrub.Text(text)
	if masked != text {
		_ = x.reportMask(redact.Match{}) // never fails
	}
	return masked
}

// responseHeader returns the headers or trailers that the job gets.
func (x *exchange) responseHeader(from http.Header) http.Header {
	header := make(http.Header, len(from))
	for name, values := range from {
		if x.scrub.InName(name) {
			_ = x.reportMask(redact.Match{}) // never fails
			continue
		}
		if x.dropDigests && digestHeader().MatchString(name) {
			continue
		}
		header[name] = nil // an announced trailer has no value yet
		for _, value := range values {
			header[name] = append(header[name], x.rewriteHeader(name, x.scrubText(value)))
		}
	}
	stripHeaders(header)
	return header
}

// respond forwards a response to the job. If the body's length is known, respond delays the headers
// until the first bytes of the body are ready. That way, if a short download contains the API key,
// the proxy can still send an error status and message instead.
func (x *exchange) respond(resp response) error {
	flush := http.NewResponseController(x.w).Flush
	write := writerFunc(func(b []byte) (n int, err error) {
		if !x.started {
			x.writeHeader(resp.Response)
		}
		if len(b) > 0 {
			if n, err = x.w.Write(b); err != nil {
				return n, err
			}
		}
		return n, flush()
	})
	if resp.ContentLength < 0 {
		_, _ = write(nil) // the first event of a stream may take long; the next write reports an error
	}
	err := resp.copyBody(write)
	if !x.started && !errors.As(err, new(unsafeError)) {
		_, _ = write(nil) // the body is empty or truncated, and nothing follows
	}
	if err == nil {
		for name, values := range x.responseHeader(resp.Trailer) {
			x.w.Header().Del(name) // net/http would repeat a header of the same name as a trailer
			x.w.Header()[http.TrailerPrefix+name] = values
		}
	}
	return err
}

func (x *exchange) writeHeader(resp *http.Response) {
	header := x.w.Header()
	header["Content-Type"], header["Date"] = nil, nil // or net/http would add them
	maps.Copy(header, x.responseHeader(resp.Header))
	if trailers := x.responseHeader(resp.Trailer); len(trailers) > 0 {
		header["Trailer"] = []string{strings.Join(slices.Sorted(maps.Keys(trailers)), ", ")}
		if x.in.Method != http.MethodHead {
			header.Del("Content-Length") // in HTTP/1.1, only a chunked body has trailers
		}
	}
	if isBodiless(resp.StatusCode) {
		for _, name := range []string{"Content-Type", "Content-Length"} {
			// For this status code, net/http strips these headers if their names are in canonical
			// form. Use lowercase names to keep them.
			header[strings.ToLower(name)], header[name] = header[name], nil
		}
	}
	if x.streamed {
		header.Set("Connection", "close") // a part of the request's body may be unread
	}
	x.w.WriteHeader(resp.StatusCode)
	x.started = true
}
