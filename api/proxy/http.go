package proxy

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/hizo/hizo/api/proxy/internal/redact"

	"golang.org/x/net/http/httpguts"

	"github.com/hizo/hizo/crypto/lazyregexp"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

const (
	maxKey    = 8 << 10   // maximum API key size in bytes; see redact.New
	maxReplay = 256 << 10 // maximum bytes of a request body that are buffered for a retry
)

var (
	// httpMethods are the methods that the proxy can forward. TRACE is excluded because it would
	// echo the API key, and CONNECT because it names another host.
	httpMethods   = []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
	passPrefix    = lazyregexp.New(`^[A-Za-z0-9_-]{0,32}$`)
	parameterName = lazyregexp.New(`^[\w.$\[\]-]+$`)
	linksPath     = lazyregexp.New(`^(/([^/*]*|\*))*(/\*\*)?$`)
	methodName    = lazyregexp.New(`(?i)^([\W_]+(http)?method|x.(http.)?method(.override)?)\b`)
)

type httpAPI struct {
	base         *url.URL // base URL of the upstream, without a trailing slash
	rules        []httpRule
	presets      []preset
	links        []httpRule // paths whose responses have their links rewritten
	basicAuth    bool
	header       string // header that carries the key, unless there is a parameter
	scheme       string // text before the key in that header
	parameter    string // query parameter that carries the key, or empty
	user, prefix string
	keyFields    []string
	checkPath    string
	transport    *outbound.Transport

	largeDecoders chan struct{} // semaphore; see maxLargeDecoders
	lastSuccess   atomic.Pointer[success]
}

func newHTTP(o *options) Protocol {
	base, err := url.Parse(strings.TrimRight(o.text("url", ""), "/"))
	if err != nil {
		base = &url.URL{}
	}
	o.require(base.Hostname() != "" && base.User == nil && !strings.ContainsAny(base.String(), "?#"), "url",
		"must be like https://HOST/PATH, without a user or a query")
	config := o.tls(base.Hostname())
	o.require(base.Scheme == "https" && config != nil || base.Scheme == "http" && config == nil, "url",
		"must begin with https://, or with http:// if tls=disable")
	h := &httpAPI{
		base: base, header: "Authorization", user: o.text("user", ""), prefix: o.text("pass_prefix", ""),
		keyFields: []string{"token", "api_key", "key", "password", "value"},
		checkPath: o.text("check", ""), largeDecoders: make(chan struct{}, maxLargeDecoders),
		transport: outbound.New(outbound.Config{TLS: config, Relay: true, KeepAlive: true}),
	}
	o.require(h.parseAuth(o.text("auth", "bearer")), "auth",
		"must be bearer, basic, header:NAME, header:NAME:SCHEME or query:NAME")
	for path := range strings.FieldsFuncSeq(o.text("links", ""), func(r rune) bool { return r == ',' || r == ' ' }) {
		o.require(linksPath().MatchString(path), "links", `must list paths, such as "/index/**, /jobs/*"`)
		h.links = append(h.links, httpRule{"*", path})
	}
	if field := o.text("field", ""); field != "" {
		h.keyFields = []string{field}
	}
	o.require(passPrefix().MatchString(h.prefix), "pass_prefix", "must be at most 32 letters, digits, - and _")
	o.require(h.checkPath == "" || h.checkPath[0] == '/', "check", "must begin with /")
	const example = `"POST /chat/completions, GET /models/**"`
	for _, text := range o.list("allow", example) {
		if p, ok := presets()[text]; ok {
			h.presets, h.checkPath = append(h.presets, p), cmp.Or(h.checkPath, p.check)
			continue
		}
		method, path, _ := strings.Cut(text, " ")
		partial := slices.ContainsFunc(strings.Split(strings.TrimSuffix(path, "/**"), "/"), func(s string) bool {
			return s != "*" && strings.ContainsAny(s, "* ")
		})
		o.require((method == "*" || slices.Contains(httpMethods, method)) && isUnambiguousPath(path) && !partial,
			"allow", "must list methods with paths, such as "+example+", or presets: "+presetNames())
		h.rules = append(h.rules, httpRule{method, path})
	}
	return h
}

// parseAuth parses the upstream's "auth" option, and reports whether it is valid.
func (h *httpAPI) parseAuth(auth string) bool {
	switch kind, name, _ := strings.Cut(auth, ":"); kind {
	case "bearer":
		h.scheme = "Bearer "
	case "basic":
		h.scheme, h.basicAuth = "Basic ", true
	case "query":
		h.parameter = name
		return parameterName().MatchString(name)
	case "header":
		name, h.scheme, _ = strings.Cut(name, ":")
		if h.scheme = strings.TrimSpace(h.scheme); h.scheme != "" && !strings.HasSuffix(h.scheme, "=") {
			h.scheme += " "
		}
		h.header = http.CanonicalHeaderKey(name)
		return httpguts.ValidHeaderFieldName(name) && !slices.Contains(hopHeaders, h.header) &&
			h.header != "Host" && h.header != "Content-Length"
	}
	return auth == "bearer" || auth == "basic"
}

func (h *httpAPI) Fields() []string {
	if h.basicAuth {
		return append([]string{"username"}, h.keyFields...)
	}
	return slices.Clone(h.keyFields)
}

func (h *httpAPI) Local() Local { return Local{PassPrefix: h.prefix} }

func (*httpAPI) URL(e Endpoint) string {
	return strings.TrimSuffix("http://"+e.Address+"/"+e.Pass, "/")
}

func (h *httpAPI) allows(method, escapedPath string) bool {
	path, err := url.PathUnescape(escapedPath)
	return err == nil && onlyDescends(path) && slices.Contains(httpMethods, method) &&
		(slices.ContainsFunc(h.rules, func(r httpRule) bool { return r.allows(method, escapedPath) }) ||
			slices.ContainsFunc(h.presets, func(p preset) bool { return p.allows(method, escapedPath) }))
}

// oneConn is a net.Listener that yields a single connection.
type oneConn struct {
	net.Conn
	taken bool
}

func (l *oneConn) Addr() net.Addr { return l.LocalAddr() }
func (l *oneConn) Close() error   { return nil }
func (l *oneConn) Accept() (net.Conn, error) {
	if l.taken {
		return nil, net.ErrClosed
	}
	l.taken = true
	return l.Conn, nil
}

func (h *httpAPI) Serve(ctx context.Context, conn net.Conn, job Job) (failure error) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	closed, hijacked := make(chan struct{}), false
	server := &http.Server{
		ReadHeaderTimeout: loginTimeout, IdleTimeout: 5 * time.Minute, MaxHeaderBytes: 64 << 10,
		DisableGeneralOptionsHandler: true, ErrorLog: log.New(io.Discard, "", 0),
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnState: func(_ net.Conn, state http.ConnState) {
			if hijacked = state == http.StateHijacked; state == http.StateClosed {
				close(closed)
			}
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			status, err := h.serve(w, r, conn, job)
			failure = cmp.Or(err, failure)
			switch {
			case hijacked:
				_ = conn.Close() // the WebSocket has usually closed it already
				close(closed)
				return
			case status == statusSent:
				return
			case status == statusAborted:
				// Abort the connection, so that the client can tell that the response is
				// incomplete. An HTTP/1.0 client would treat a normal close as the end of the body,
				// so send it a TCP reset instead.
				if tcp, ok := conn.(*net.TCPConn); ok && !r.ProtoAtLeast(1, 1) {
					_ = tcp.SetLinger(0) // fails only if the connection is closed
				}
				panic(http.ErrAbortHandler)
			}
			if failure == errPass { // git sends its password only after it gets a WWW-Authenticate challenge
				w.Header().Set("WWW-Authenticate", `Basic realm="hizo"`)
			}
			w.Header().Set("Connection", "close")
			// Limit how long net/http waits for the unread part of the request body.
			_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
			http.Error(w, "hizo: "+failure.Error(), status)
		}),
	}
	// Serve returns at its second Accept call, while the only connection is still being served.
	// Wait until that connection closes.
	_ = server.Serve(&oneConn{Conn: conn})
	<-closed
	return failure
}

// authenticate looks for the job's password (Job.Pass) in the URL and the headers. If the
// password is the first path segment, `root` is that segment with its leading slash. `path` is the
// remaining path. Both are URL-escaped.
func (h *httpAPI) authenticate(r *http.Request, job Job) (root, path string, ok bool) {
	path = requestPath(r)
	if job.Pass == "" {
		return "", path, true
	}
	if first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/"); job.acceptsPass(first) {
		return "/" + first, strings.TrimPrefix(path, "/"+first), true
	}
	inHeader := func(name string) bool {
		value := r.Header.Get(name)
		return job.acceptsPass(value[strings.LastIndexAny(value, " =")+1:])
	}
	user, password, _ := r.BasicAuth()
	return "", path, job.acceptsPass(user) || job.acceptsPass(password) || inHeader(h.header) ||
		slices.ContainsFunc(credentialHeaders, inHeader) ||
		h.parameter != "" && job.acceptsPass(r.URL.Query().Get(h.parameter))
}

// serve proxies one request. If it has not sent a response, it returns the HTTP status and the
// error that the caller must send to the job. Otherwise it returns statusSent or statusAborted,
// possibly with an error to report.
func (h *httpAPI) serve(w http.ResponseWriter, r *http.Request, conn net.Conn, job Job) (int, error) {
	root, path, ok := h.authenticate(r, job)
	if !ok {
		return http.StatusUnauthorized, errPass
	}
	x := &exchange{httpAPI: h, w: w, in: r, conn: conn, job: job, root: root, path: path}
	if status, err := x.authorize(); err != nil {
		return status, err
	}
	if err := x.prepare(); err != nil {
		return http.StatusBadRequest, err
	}
	return x.run()
}

func opensWebSocket(r *http.Request) bool {
	return r.Method == http.MethodGet && r.ContentLength == 0 && isWebSocket(r.Header)
}

// authorize returns an HTTP status and an error if the job may not make its request.
func (x *exchange) authorize() (int, error) {
	r, path := x.in, x.path
	switch {
	case !strings.HasPrefix(r.RequestURI, "/"):
		return http.StatusBadRequest, errors.New("the broker is no proxy: use its URL as the base URL")
	case !r.ProtoAtLeast(1, 1) && x.conn.LocalAddr().Network() == "unix":
		// In HTTP/1.0, only a connection reset can signal an incomplete body. A Unix socket cannot
		// be reset, so a truncated body would look complete.
		return http.StatusHTTPVersionNotSupported, errors.New("a Unix socket needs HTTP/1.1")
	case overridesMethod(r.URL.RawQuery):
		return http.StatusForbidden, errors.New("the query has a parameter such as _method that overrides the method")
	case !slices.Contains(httpMethods, r.Method):
		return http.StatusForbidden, errors.New("the broker forwards only " + strings.Join(httpMethods, ", "))
	case !onlyDescends(cmp.Or(strings.TrimPrefix(r.URL.Path, x.root), "/")):
		return http.StatusForbidden, fmt.Errorf("the path %.200q could lead outside the allowed paths: "+
			"it has a segment of dots, an empty segment, a control character or invalid UTF-8", path)
	case !x.allows(r.Method, cmp.Or(path, "/")):
		return http.StatusForbidden, notAllowed(r.Method, cmp.Or(path, "/"))
	case opensWebSocket(r) && !x.allowsWebSocket(cmp.Or(path, "/")):
		return http.StatusForbidden, fmt.Errorf(
			"the upstream does not allow a WebSocket at %.200q: its option allow needs a GET rule without **", path)
	}
	for name := range r.Header {
		if plain := normalizeHeader(name); plain != normalizeHeader(x.header) && hasPrefix(plain, overrideHeaders) {
			return http.StatusForbidden, fmt.Errorf(
				"the header %.64s can override the method, the path or the user: send the request without it", name)
		}
	}
	return 0, nil
}

// prepare builds the request for the server, still without the key.
func (x *exchange) prepare() error {
	r := x.in
	target, err := url.Parse(x.base.String() + x.path)
	if err != nil {
		return errors.New("the path is malformed")
	}
	target.RawQuery, target.ForceQuery = x.requestQuery(r.URL.RawQuery), r.URL.ForceQuery
	out := &http.Request{
		Method: r.Method, URL: target, Header: x.requestHeader(r.Header, x.job), ContentLength: r.ContentLength,
	}
	out.Header.Set("Accept-Encoding", "identity") // the length of a compressed echo would reveal the key (BREACH)
	if out.Header["User-Agent"] == nil {
		out.Header.Set("User-Agent", "") // or net/http would add its own
	}
	if httpguts.HeaderValuesContainsToken(r.Header["Te"], "trailers") {
		out.Header.Set("Te", "trailers")
	}
	if opensWebSocket(r) {
		out.Header["Connection"], out.Header["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	}
	x.out, x.streamed = out, r.ContentLength < 0 || r.ContentLength > maxReplay
	if x.streamed {
		// The request body is streamed, so the upstream server may respond before all of it has
		// been read. Tell net/http not to discard the unread body.
		_ = http.NewResponseController(x.w).EnableFullDuplex() // never fails for HTTP/1
		if r.Header["Expect"] != nil && r.ProtoAtLeast(1, 1) {
			x.w.WriteHeader(http.StatusContinue) // now, so that it cannot collide with a 1xx of the server
		}
		out.Trailer = x.requestHeader(r.Trailer, x.job)
		out.Body = io.NopCloser(readerFunc(func(b []byte) (int, error) {
			n, err := r.Body.Read(b)
			if err == io.EOF && out.Trailer != nil {
				maps.Copy(out.Trailer, x.requestHeader(r.Trailer, x.job))
			}
			return n, err
		}))
	} else if r.ContentLength > 0 {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return errors.New("the request's body is incomplete")
		}
		out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	}
	return nil
}

// requestQuery removes the API key parameter from a query string, and leaves the rest unchanged.
func (h *httpAPI) requestQuery(query string) string {
	if h.parameter == "" {
		return query
	}
	return strings.Join(slices.DeleteFunc(strings.Split(query, "&"), func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		return unescapeLeniently(name) == h.parameter
	}), "&")
}

func (h *httpAPI) key(fields map[string]secret.Bytes) (secret.Bytes, error) {
	for _, name := range h.keyFields {
		key := bytes.TrimSpace(fields[name].Reveal())
		if len(key) > maxKey || bytes.ContainsFunc(key, unicode.IsControl) {
			return secret.Bytes{}, fmt.Errorf("the field %s must be one line of at most %d bytes", name, maxKey)
		}
		if len(key) > 0 {
			return secret.New(key), nil
		}
	}
	return secret.Bytes{}, fmt.Errorf("the secret has no field %s: name the field with the option field",
		strings.Join(h.keyFields, " or "))
}

// basic returns the HTTP Basic credentials for a user and key (RFC 7617).
func (h *httpAPI) basic(user, key secret.Bytes) []byte {
	return base64.StdEncoding.AppendEncode(nil,
		fmt.Appendf(nil, "%.1024s:%s", cmp.Or(h.user, string(user.Reveal()), "hizo"), key.Reveal()))
}

// scrubber returns a Scrubber that masks the API key, both as is and in the encoding in which it is
// sent to the server.
func (h *httpAPI) scrubber(user, key secret.Bytes) *redact.Scrubber {
	switch {
	case h.basicAuth:
		return redact.New(key.Reveal(), h.basic(user, key))
	case h.parameter != "":
		return redact.New(key.Reveal(), []byte(url.QueryEscape(string(key.Reveal()))))
	}
	return redact.New(key.Reveal())
}

// send sends a copy of the request with the API key added. It does not follow redirects. The
// returned error may quote the server's response, so the caller must mask the key in it.
func (h *httpAPI) send(ctx context.Context, r *http.Request, user, key secret.Bytes) (*http.Response, error) {
	trailer := r.Trailer // not copied, because its values arrive with the end of the body
	r = r.Clone(ctx)
	r.Trailer = trailer
	if r.GetBody != nil {
		r.Body, _ = r.GetBody() // cannot fail: the body is in memory
	}
	switch r.Method {
	// A faulty server may send a body in response to HEAD. Close the connection, or net/http would
	// write that body to the log.
	case http.MethodHead:
		r.Close = true
	// Do not reuse the connection after sending a body with these methods. A server may ignore the
	// body and parse it as the start of the next request (request smuggling), which could expose
	// the API key.
	case http.MethodGet, http.MethodDelete, http.MethodOptions:
		r.Close = r.ContentLength != 0
	}
	switch value := string(key.Reveal()); {
	case h.basicAuth:
		r.Header.Set(h.header, h.scheme+string(h.basic(user, key)))
	case h.parameter != "":
		if r.URL.RawQuery != "" {
			r.URL.RawQuery += "&"
		}
		r.URL.RawQuery += h.parameter + "=" + url.QueryEscape(value)
	default:
		r.Header.Set(h.header, h.scheme+value)
	}
	resp, err := h.transport.RoundTrip(r)
	if err != nil {
		return nil, fmt.Errorf("no response from %s: %w", h.base.Host, err)
	}
	return resp, nil
}
