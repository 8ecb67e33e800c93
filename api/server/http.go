package server

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/transport/limit"
)

// This file implements the steps of every HTTP request: admission control, reading the body,
// calling the handler and writing the response. HTTP requests and gRPC calls share the same limits
// on concurrency and memory.

// route says how the requests to a path are served.
type route struct {
	// method is the RPC method whose concurrency and size limits apply to this route. If it is
	// empty, requests are limited to 64 KiB.
	method  string
	vault   bool // tokens and errors use the format of Vault's API
	web     bool // the token is a cookie, and errors are plain text
	unknown bool // no method has this path
	serve   func(x *exchange, r *http.Request)
}

// routeOf returns the route for a request. It matches the path exactly as the client sent it, and
// never cleans or redirects a path.
func (s *Server) routeOf(r *http.Request) route {
	path := r.URL.EscapedPath()
	if to, ok := s.routes[path]; ok {
		return to
	}
	// A path with anything before "/v1/" is invalid. Route it to the Vault API anyway, because a
	// Vault client would interpret the 404 below as "secret not found".
	if strings.Contains(path, "/v1/") {
		return s.vaultRoute(path)
	}
	return route{unknown: true, serve: func(x *exchange, _ *http.Request) {
		x.reject(http.StatusNotFound, errNoMethod)
	}}
}

func (s *Server) serveHTTP(w http.ResponseWriter, r *http.Request) { s.serveRoute(w, r, s.routeOf(r)) }

func (s *Server) serveRoute(w http.ResponseWriter, r *http.Request, to route) {
	x := &exchange{w: w, s: s, conn: r.Context().Value(connKey{}).(*clientConn)}
	defer x.release()
	w.Header()["Cache-Control"] = []string{"no-store"}
	if r.ProtoMajor == 1 && (len(r.TransferEncoding) > 0 || r.ProtoMinor == 0) {
		// Close the connection to prevent request smuggling (RFC 9112, section 6.1). net/http does
		// not report whether a request had both Transfer-Encoding and Content-Length. With both
		// headers, a proxy and net/http could disagree about where the request ends.
		w.Header().Set("Connection", "close")
	}
	if err := x.run(r, to); err != nil {
		x.status, x.pending = 0, nil
		switch {
		case to.vault:
			writeVaultError(x, err)
		case to.web:
			writeWebError(x, err)
		default:
			_ = s.connectErrors.Write(x, r, connectError(err))
		}
	}
	unread := !x.arrived && r.ProtoMajor == 1 && r.ContentLength != 0
	if unread {
		w.Header().Set("Connection", "close") // otherwise net/http would wait for the request body before responding
	}
	if !x.begun && len(x.pending) > 0 && (r.ProtoMajor == 1 || len(x.pending) > smallResponse) { // for small HTTP/2 responses, net/http sets Content-Length itself
		w.Header()["Content-Length"] = []string{strconv.Itoa(len(x.pending))}
	}
	if r.ProtoMajor == 2 {
		x.endStream()
		return
	}
	x.Flush()
	if unread { // many clients read the response only after sending their whole body, so drain the body
		for range maxDiscarded / discardStep {
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(s.limits.RequestReadTimeout / 2))
			if _, err := io.CopyN(io.Discard, r.Body, discardStep); err != nil {
				break
			}
		}
	}
}

// maxDiscarded is the maximum number of bytes that are read and discarded from the body of a
// rejected request. Each discardStep bytes extend the deadline, so that a slow client still gets the
// response.
const maxDiscarded, discardStep = 32 << 20, 512 << 10

// exchange is one HTTP request and its response. It implements http.ResponseWriter, and buffers the
// response until Flush or endStream is called. Writes therefore never block on a slow client.
type exchange struct {
	w       http.ResponseWriter
	s       *Server
	conn    *clientConn
	call    *admission // nil if the request was not admitted
	arrived bool       // the whole request body has been read

	mu      sync.Mutex
	reading bool // true while readBody is running; only then may interrupt() set a read deadline

	status  int
	pending []byte
	begun   bool  // the status and headers have been sent
	err     error // error of the last Flush
}

// run admits the request, reads its body and calls the handler. If it returns an error, the caller
// must send that gRPC status error to the client.
func (x *exchange) run(r *http.Request, to route) (err error) {
	s, begin := x.s, time.Now()
	defer func() {
		if p := recover(); p == http.ErrAbortHandler {
			panic(p)
		} else if p != nil {
			err = s.reportPanic(to.method, p)
		}
		if err != nil && !to.vault && !to.web {
			err = s.finishCall(r.Context(), to.method, begin, err)
		}
	}()
	md := metadataOf(r.Header, to.vault)
	if to.web {
		md = sessionOf(r)
	}
	ctx, call, err := s.admit(metadata.NewIncomingContext(r.Context(), md), to.method, md, func() { go x.interrupt() })
	if err != nil {
		return err
	}
	x.call = call
	if to.web {
		call.streams = s.webRequests
	}
	r = r.WithContext(ctx)
	if err := admitHeaders(r); err != nil {
		return err
	}
	// Reject an unknown path without waiting for the body. The client of a bidirectional stream,
	// such as gRPC reflection, does not finish its request body until it has received a response.
	if to.unknown && r.ProtoMajor == 2 {
		to.serve(x, r)
		return nil
	}
	var body []byte
	if r.ContentLength != 0 {
		body, err = x.readBody(r, s.limits.MaxRequestSize(to.method)*3/2) // leave room for base64, which adds a third
		defer clear(body)
		if err != nil {
			return err
		}
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	} else {
		// The body is empty, so do not read it. In HTTP/2, a read would block for as long as the
		// client keeps its stream open.
		r.Body = http.NoBody
	}
	x.arrived = true
	if err := s.requestArrived(ctx, call); err != nil {
		return err
	}
	if len(body) > callSize {
		err = s.authenticateLarge(ctx, call, to.method)
	}
	// Reserve memory for decoding the body. The Vault API handler decodes it as JSON, and the web
	// UI handler decodes it as a form.
	if err == nil && to.vault {
		err = reserveDecoded(ctx, request.CountJSONElements(body)*rawElementSize)
	} else if err == nil && to.web {
		err = reserveDecoded(ctx, bytes.Count(body, []byte("&"))*rawElementSize)
	}
	if err != nil {
		if !to.vault || ctx.Err() != nil {
			return err
		}
		r.Body = io.NopCloser(rejectedBody{err})
	}
	to.serve(x, r)
	return nil
}

// rejectedBody replaces the body of a rejected request to the Vault-compatible API. Its Read method
// returns the gRPC status error, so that the handler from Config.Vault writes the error response.
type rejectedBody struct{ err error }

func (b rejectedBody) Read([]byte) (int, error) { return 0, b.err }

// metadataHeaders are the HTTP headers that are passed to services as gRPC metadata. All other
// headers, including X-Forwarded-For, are ignored.
var metadataHeaders = [...]struct{ header, key string }{
	{"Authorization", hizov1.MetaAuthorization}, {"Hizo-Request-Id", hizov1.MetaRequestID},
	{"Hizo-Attempt", hizov1.MetaAttempt}, {"Hizo-Pipeline", hizov1.MetaPipeline},
	{"Hizo-Leader-Gone", hizov1.MetaLeaderGone}, {"Traceparent", "traceparent"},
}

func metadataOf(h http.Header, vault bool) metadata.MD {
	md := metadata.MD{}
	for _, m := range metadataHeaders {
		if values, ok := h[m.header]; ok {
			md[m.key] = values
		}
	}
	// A repeated X-Vault-Token header is deliberately joined into one invalid token.
	if token := strings.Join(h["X-Vault-Token"], ","); vault && token != "" {
		md[hizov1.MetaAuthorization] = []string{"Bearer " + token}
	}
	return md
}

func tooLarge(most int) error {
	return apierror.Newf(hizov1.ReasonTooLarge,
		"the request has more than the %d bytes that this call accepts: send less", most)
}

// readBody reads at most `most` bytes of the request body. It stops early if admission control
// cancels the call. Even with an error, it returns the bytes read so far.
func (x *exchange) readBody(r *http.Request, most int) (body []byte, err error) {
	if r.ContentLength > int64(most) {
		return nil, tooLarge(most)
	}
	ctx := r.Context()
	x.setReading(true)
	defer func() {
		if x.setReading(false); ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}()
	// Do not start reading if the call is already canceled, because nothing would unblock the read.
	if ctx.Err() != nil {
		return nil, nil
	}
	size := most
	if r.ContentLength > 0 {
		size = int(r.ContentLength)
	}
	body, err = appendAtMost(make([]byte, 0, min(size, 4<<10)+1), r.Body, callSize+1)
	if err == nil && len(body) > callSize {
		if err := x.call.reserve(ctx, size); err != nil {
			return body, err
		}
		body, err = appendAtMost(body, countedBody{r.Body, x.call}, most+1)
	}
	if err != nil {
		err = apierror.Newf(hizov1.ReasonInvalid,
			"the body is incomplete, or its chunks are malformed: send the request again")
	} else if len(body) > most {
		err = tooLarge(most)
	}
	return body, err
}

func (x *exchange) setReading(reading bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.reading = reading
}

// interrupt unblocks readBody. It runs when admission control has canceled the call.
func (x *exchange) interrupt() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.reading {
		_ = http.NewResponseController(x.w).SetReadDeadline(time.Unix(1, 0))
	}
}

func (x *exchange) release() {
	if x.call != nil {
		x.call.releaseSlot()
		x.call.finish()
	}
}

// appendAtMost reads from r and appends to b until EOF, or until b reaches the given length. It
// grows b on demand, and zeroes each buffer that it replaces.
func appendAtMost(b []byte, r io.Reader, most int) ([]byte, error) {
	for len(b) < most {
		if full := b; len(b) == cap(b) {
			b = append(make([]byte, 0, min(2*len(b)+1, most)), full...)
			clear(full)
		}
		n, err := r.Read(b[len(b):min(cap(b), most)])
		if b = b[:len(b)+n]; err == io.EOF {
			break
		} else if err != nil {
			return b, err
		}
	}
	return b, nil
}

// Header implements http.ResponseWriter.
func (x *exchange) Header() http.Header { return x.w.Header() }

// WriteHeader implements http.ResponseWriter. Only the first call takes effect.
func (x *exchange) WriteHeader(status int) { x.status = cmp.Or(x.status, status) }

// Write implements http.ResponseWriter.
func (x *exchange) Write(b []byte) (int, error) {
	if x.err != nil {
		return 0, x.err
	}
	x.pending = append(x.pending, b...)
	return len(b), nil
}

// Flush implements http.Flusher. It blocks until the connection has accepted all bytes or is
// closed.
func (x *exchange) Flush() {
	o := &outgoing{call: x.admitted(), conn: x.conn, sent: make(chan bool)}
	o.begin(cap(x.pending))
	defer o.end()
	if x.writePending(); x.err == nil {
		x.err = http.NewResponseController(x.w).Flush()
	}
}

// endStream passes the rest of an HTTP/2 response to net/http without flushing it. After the
// handler returns, net/http sends the data and the END_STREAM flag in one frame. With a flush, the
// flag would need a frame of its own.
func (x *exchange) endStream() {
	//nolint:staticcheck // The request's context ends with the handler. Only this channel tells when the stream has ended.
	ended := x.w.(http.CloseNotifier).CloseNotify()
	x.conn.trackResponse(pendingResponse{ended: ended, call: x.admitted(), size: cap(x.pending)})
	x.writePending()
}

// writePending passes the buffered response to net/http. It blocks on the client if the response
// exceeds net/http's buffer.
func (x *exchange) writePending() {
	if !x.begun {
		x.begun = true
		x.w.WriteHeader(cmp.Or(x.status, http.StatusOK))
	}
	if len(x.pending) > 0 {
		_, x.err = x.w.Write(x.pending)
	}
	if x.err == nil { // after an error, the HTTP/2 server may still be reading the buffer, so leave it alone
		clear(x.pending) // the buffer may contain a secret value
	}
	x.pending = nil
}

// admitted returns the request's admission state. A rejected request has none, so it gets a
// placeholder with the memory limit for unauthenticated clients.
func (x *exchange) admitted() *admission {
	if x.call != nil {
		return x.call
	}
	addr := limit.AddrOf(x.conn.RemoteAddr())
	return &admission{
		client: limit.Network(addr), unread: x.s.unauthenticatedUnread, stop: func(string) func() { return func() {} },
	}
}

// FlushError is like Flush, but returns the error. http.ResponseController uses it.
func (x *exchange) FlushError() error {
	x.Flush()
	return x.err
}

// reject writes an error response in JSON, regardless of the request's content type. If status is
// 0, the HTTP status is derived from the error's gRPC code.
func (x *exchange) reject(status int, err error) {
	x.WriteHeader(status)
	_ = x.s.connectErrors.Write(x, &http.Request{}, connectError(err))
}

// requireMethod reports whether the request's HTTP method is `verb`. If not, it responds with
// status 405.
func (x *exchange) requireMethod(r *http.Request, verb string) bool {
	if r.Method != verb {
		x.Header().Set("Allow", verb)
		x.reject(http.StatusMethodNotAllowed,
			apierror.Newf(hizov1.ReasonInvalid, "this path does not take this HTTP method: use %s", verb))
	}
	return r.Method == verb
}

// openAPI is the OpenAPI document that tools/protoc-gen-openapi generates.
//
//go:embed openapi.json
var openAPI []byte

// serveOpenAPI serves the OpenAPI document, which needs no login. Each kilobyte sent counts against
// the client's CPU budget.
func (s *Server) serveOpenAPI(x *exchange, r *http.Request) {
	if !x.requireMethod(r, http.MethodGet) {
		return
	}
	if !s.unauthenticated.cpu.Charge(gate.ClientAddr(r.Context()), time.Duration(len(openAPI)>>10)*limit.CostCall) {
		x.call.stop(gate.CPUBudgetExceeded)()
		x.reject(0, context.Cause(r.Context()))
		return
	}
	if err := x.call.reserve(r.Context(), len(openAPI)); err != nil {
		x.reject(0, err)
		return
	}
	x.Header().Set("Content-Type", "application/json")
	_, _ = x.Write(openAPI)
}
