package proxy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hizo/hizo/api/proxy/internal/redact"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/text/unicode/norm"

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
	httpMethods = []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
	// hopHeaders are the hop-by-hop headers (RFC 9110, section 7.6.1).
	hopHeaders = []string{
		"Connection", "Proxy-Connection", "Keep-Alive", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
		"Expect", "Alt-Svc",
	}
	// credentialHeaders are removed from both requests and responses.
	credentialHeaders = []string{
		"Authorization", "Proxy-Authorization", "Cookie", "Set-Cookie", "X-Api-Key", "Api-Key", "Apikey",
		"X-Goog-Api-Key",
		"Private-Token", "Job-Token", "X-Auth-Token", "X-Vault-Token", "X-Amz-Security-Token",
	}
	// forwardingHeader matches the request headers that are removed because they describe another
	// proxy.
	forwardingHeader = regexp.MustCompile(`^((X-)?Forwarded(-.*)?|X-Envoy-.*|X-Host|X-Real-Ip|Proxy)$`)
	// encodingHeader matches request headers that the proxy removes. They could make the server
	// encode the response in a way that hides the API key from the proxy's search.
	encodingHeader = regexp.MustCompile(`^(.*Accept-Encoding|Accept-Charset|Request-Range|Sec-Websocket-Extensions)$`)
	// searchedCharset matches the lowercase charset parameter of each charset in which the proxy
	// can detect the API key.
	searchedCharset = regexp.MustCompile(`charset="?(utf-?(8|16|32)|us-ascii|iso-8859-)`)
	// overrideHeaders are the prefixes of headers that make some servers use another method, path
	// or user. The proxy rejects a request that has one of these headers. Just removing the header
	// would make the request do something other than what the job asked for.
	overrideHeaders = []string{
		"X-Http-", "X-Method-", "X-Original-", "X-Rewrite-", "Script-Name", "X-Script-Name", "Path-Info",
		"Sudo", "Impersonate-", "X-Impersonate", "As-User", "X-As-User", "On-Behalf-Of", "X-On-Behalf-Of",
		"Remote-User", "X-Remote-User", "X-Remote-Group", "X-Webauth-", "Es-Security-Runas-User",
		"Opendistro-Security-Impersonate-As", "Dropbox-Api-Select-", "X-Redmine-Switch-User", "Mscrmcallerid",
		"Callerobjectid",
	}

	passPrefix     = regexp.MustCompile(`^[A-Za-z0-9_-]{0,32}$`)
	parameterName  = regexp.MustCompile(`^[\w.$\[\]-]+$`)
	linksPath      = regexp.MustCompile(`^(/([^/*]*|\*))*(/\*\*)?$`)
	methodName     = regexp.MustCompile(`(?i)^([\W_]+(http)?method|x.(http.)?method(.override)?)\b`)
	credentialPath = regexp.MustCompile(`(?i)(\b|_)(tokens?|(api)?keys?|oauth2?|credentials?|secrets?|password|sessions?|login|sts|iam|admin)(\b|_)`)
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

// httpRule allows an HTTP method on a path. The method "*" matches any method. In the path, "*"
// matches one segment, and a final "**" matches the rest of the path.
type httpRule struct{ method, path string }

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
		o.require(linksPath.MatchString(path), "links", `must list paths, such as "/index/**, /jobs/*"`)
		h.links = append(h.links, httpRule{"*", path})
	}
	if field := o.text("field", ""); field != "" {
		h.keyFields = []string{field}
	}
	o.require(passPrefix.MatchString(h.prefix), "pass_prefix", "must be at most 32 letters, digits, - and _")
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
		return parameterName.MatchString(name)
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

// isUnambiguousPath reports whether all servers interpret a decoded path in the same way.
func isUnambiguousPath(path string) bool {
	if !strings.HasPrefix(path, "/") || !utf8.ValidString(path) {
		return false
	}
	slashes := strings.Count(path, "/")
	path = norm.NFKC.String(path) // a server may normalize full-width dots and slashes to ASCII
	return strings.Count(path, "/") == slashes && !strings.Contains(path, "//") &&
		!strings.ContainsAny(path, `\;%?#`) && !strings.ContainsFunc(path, unicode.IsControl) &&
		!slices.ContainsFunc(strings.Split(path, "/"), func(s string) bool {
			return s != "" && strings.Trim(s, ". ") == ""
		})
}

// overridesMethod reports whether a query string has a parameter, such as _method, that may make a
// server use another HTTP method. It does not use url.ParseQuery, which skips some pairs that
// servers accept.
func overridesMethod(query string) bool {
	for pair := range strings.FieldsFuncSeq(query, func(r rune) bool { return r == '&' || r == ';' }) {
		escaped, _, _ := strings.Cut(pair, "=")
		if methodName.MatchString(unescapeLeniently(escaped)) {
			return true
		}
	}
	return false
}

func (r httpRule) allows(method, escapedPath string) bool {
	if r.method != "*" && r.method != method && (r.method != "GET" || method != "HEAD") {
		return false
	}
	have, want := strings.Split(escapedPath, "/"), strings.Split(r.path, "/")
	for i, w := range want {
		if w == "**" {
			return true
		}
		if i == len(have) {
			return false
		}
		// Only the wildcard ** may match a segment that contains %2F, because servers disagree on
		// whether %2F separates segments.
		segment, err := url.PathUnescape(have[i])
		if err != nil || segment != w && (w != "*" || !isOneSegment(segment, i == len(have)-1)) {
			return false
		}
	}
	return len(have) == len(want)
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
	switch {
	case !ok:
		return http.StatusUnauthorized, errPass
	case !strings.HasPrefix(r.RequestURI, "/"):
		return http.StatusBadRequest, errors.New("the broker is no proxy: use its URL as the base URL")
	case !r.ProtoAtLeast(1, 1) && conn.LocalAddr().Network() == "unix":
		// In HTTP/1.0, only a connection reset can signal an incomplete body. A Unix socket cannot
		// be reset, so a truncated body would look complete.
		return http.StatusHTTPVersionNotSupported, errors.New("a Unix socket needs HTTP/1.1")
	case overridesMethod(r.URL.RawQuery):
		return http.StatusForbidden, errors.New("the query has a parameter such as _method that overrides the method")
	case !slices.Contains(httpMethods, r.Method):
		return http.StatusForbidden, errors.New("the broker forwards only " + strings.Join(httpMethods, ", "))
	case !onlyDescends(cmp.Or(strings.TrimPrefix(r.URL.Path, root), "/")):
		return http.StatusForbidden, fmt.Errorf("the path %.200q could lead outside the allowed paths: "+
			"it has a segment of dots, an empty segment, a control character or invalid UTF-8", path)
	case !h.allows(r.Method, cmp.Or(path, "/")):
		return http.StatusForbidden, notAllowed(r.Method, cmp.Or(path, "/"))
	}
	webSocket := r.Method == http.MethodGet && r.ContentLength == 0 && isWebSocket(r.Header)
	if webSocket && !h.allowsWebSocket(cmp.Or(path, "/")) {
		return http.StatusForbidden, fmt.Errorf(
			"the upstream does not allow a WebSocket at %.200q: its option allow needs a GET rule without **", path)
	}
	for name := range r.Header {
		if plain := normalizeHeader(name); plain != normalizeHeader(h.header) && hasPrefix(plain, overrideHeaders) {
			return http.StatusForbidden, fmt.Errorf(
				"the header %.64s can override the method, the path or the user: send the request without it", name)
		}
	}
	target, err := url.Parse(h.base.String() + path)
	if err != nil {
		return http.StatusBadRequest, errors.New("the path is malformed")
	}
	target.RawQuery, target.ForceQuery = h.requestQuery(r.URL.RawQuery), r.URL.ForceQuery
	out := &http.Request{
		Method: r.Method, URL: target, Header: h.requestHeader(r.Header, job), ContentLength: r.ContentLength,
	}
	out.Header.Set("Accept-Encoding", "identity") // the length of a compressed echo would reveal the key (BREACH)
	if out.Header["User-Agent"] == nil {
		out.Header.Set("User-Agent", "") // or net/http would add its own
	}
	if httpguts.HeaderValuesContainsToken(r.Header["Te"], "trailers") {
		out.Header.Set("Te", "trailers")
	}
	if webSocket {
		out.Header["Connection"], out.Header["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	}
	streamed := r.ContentLength < 0 || r.ContentLength > maxReplay
	if streamed {
		// The request body is streamed, so the upstream server may respond before all of it has
		// been read. Tell net/http not to discard the unread body.
		_ = http.NewResponseController(w).EnableFullDuplex() // never fails for HTTP/1
		if r.Header["Expect"] != nil && r.ProtoAtLeast(1, 1) {
			w.WriteHeader(http.StatusContinue) // now, so that it cannot collide with a 1xx of the server
		}
		out.Trailer = h.requestHeader(r.Trailer, job)
		out.Body = io.NopCloser(readerFunc(func(b []byte) (int, error) {
			n, err := r.Body.Read(b)
			if err == io.EOF && out.Trailer != nil {
				maps.Copy(out.Trailer, h.requestHeader(r.Trailer, job))
			}
			return n, err
		}))
	} else if r.ContentLength > 0 {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return http.StatusBadRequest, errors.New("the request's body is incomplete")
		}
		out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	}
	return (&exchange{
		httpAPI: h, w: w, in: r, out: out, conn: conn, source: job.Source, pass: job.Pass, root: root, path: path,
		streamed: streamed,
	}).run()
}

// stripHeaders removes the headers that are not forwarded in either direction.
func stripHeaders(header http.Header) {
	for name := range strings.SplitSeq(strings.Join(header["Connection"], ","), ",") {
		header.Del(strings.TrimSpace(name))
	}
	maps.DeleteFunc(header, func(name string, _ []string) bool {
		plain := normalizeHeader(name)
		return slices.Contains(hopHeaders, plain) || slices.Contains(credentialHeaders, plain)
	})
}

// normalizeHeader returns the canonical form of a header name, with a hyphen for each character
// that is not alphanumeric. CGI and WSGI servers treat all such characters as equal.
func normalizeHeader(name string) string {
	return http.CanonicalHeaderKey(strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return r
		}
		return '-'
	}, name))
}

func hasPrefix(s string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(s, prefix) })
}

// requestHeader filters the headers or trailers of the job's request, and returns those to forward
// to the upstream server.
func (h *httpAPI) requestHeader(from http.Header, job Job) http.Header {
	header := from.Clone()
	stripHeaders(header)
	own := normalizeHeader(h.header)
	maps.DeleteFunc(header, func(name string, values []string) bool {
		plain := normalizeHeader(name)
		value := strings.Join(values, ",")
		return plain == own || forwardingHeader.MatchString(plain) || hasPrefix(plain, overrideHeaders) ||
			hidesKey(name, value) || job.Pass != "" && strings.Contains(value, job.Pass)
	})
	return header
}

// hidesKey reports whether a request header could make the server encode its response so that the
// proxy cannot detect the API key in it.
func hidesKey(name, value string) bool {
	plain := normalizeHeader(name)
	return encodingHeader.MatchString(plain) ||
		plain != name && slices.Contains(rangeHeaders, plain) || // only the usual spelling is widened
		plain == "Accept" && strings.Contains(searchedCharset.ReplaceAllString(strings.ToLower(value), ""), "charset")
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

func (h *httpAPI) Check(ctx context.Context, fields map[string]secret.Bytes) ([]Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*loginTimeout)
	defer cancel()
	defer h.transport.CloseIdleConnections()
	key, err := h.key(fields)
	if err != nil {
		return nil, err
	}
	path := h.checkPath
	for _, r := range h.rules {
		if fixed := strings.TrimSuffix(r.path, "/**"); r.allows("GET", fixed) && !strings.Contains(fixed, "*") {
			path = cmp.Or(path, fixed)
		}
	}
	path = cmp.Or(path, "/")
	status, echoed, err := h.probe(ctx, path, fields["username"], key)
	if err != nil {
		return nil, err
	}
	if status == http.StatusUnauthorized {
		return nil, fmt.Errorf("%w: GET %s returns 401", errRejected, path)
	}
	wrongStatus, wrongEchoed, err := h.probe(ctx, path, fields["username"], secret.New([]byte(h.prefix+rand.Text())))
	if err != nil {
		return nil, err
	}
	found := []Finding{fact("The login works: GET %s returns %d, and %d with a wrong key.", path, status, wrongStatus)}
	if status >= 300 || wrongStatus < 300 {
		found[0] = warning("The login is not proven: GET %s returns %d, and %d with a wrong key. Set the option check to a path that needs the key.", path, status, wrongStatus)
	}
	warn := func(holds bool, format string, a ...any) {
		if holds {
			found = append(found, warning(format, a...))
		}
	}
	warn(echoed || wrongEchoed,
		"The server repeats the key in its response to GET %s. The broker hides only whole keys in common encodings: allow no such path.", path)
	warn(h.base.Scheme == "http", "With tls=disable, an attacker on the network can read the key.")
	warn(h.parameter != "", "The key is sent in the URL, which servers and proxies often log.")
	warn(key.Len() >= redact.MinLength && !redact.LooksRandom(key.Reveal()),
		"The key is short or does not look random, so it may occur in ordinary data. "+
			"Downloads that contain it fail: use a random key.")
	warn(key.Len() < redact.MinLength, "The key is shorter than %d bytes, so the broker does not hide it in responses.",
		redact.MinLength)
	for _, r := range h.rules {
		warn(strings.Trim(r.path, "/*") == "" && r.path != "/" ||
			strings.HasSuffix(r.path, "**") && r.method != "GET" && r.method != "HEAD",
			"%s %s also allows paths that create or show credentials, if the server has any there. List the paths that jobs need.", r.method, r.path)
		warn(credentialPath.MatchString(r.path),
			"By its name, %s %s may give a job a credential of its own, or replace this one.", r.method, r.path)
	}
	return append(found,
		fact("A job can read, change and spend all that the allowed requests can. The broker does not inspect their queries or bodies.")), nil
}

// probe sends a GET, and reports whether the headers or the first MiB of the response contain the
// key.
func (h *httpAPI) probe(ctx context.Context, path string, user, key secret.Bytes) (status int, echoed bool, err error) {
	r, err := http.NewRequest(http.MethodGet, h.base.String()+path, nil)
	if err != nil {
		return 0, false, errors.New("the option check is no valid path")
	}
	scrub := h.scrubber(user, key)
	defer scrub.Wipe()
	resp, err := h.send(ctx, r, user, key)
	if err != nil {
		return 0, false, errors.New(scrub.Text(err.Error()))
	}
	defer resp.Body.Close()
	// after a read error, still search the part that was read
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	text := fmt.Sprint(resp.Header, string(body))
	return resp.StatusCode, scrub.Text(text) != text, nil
}
