// Package web is Hizo's web UI. It renders the responses of the gRPC services, and turns forms into
// RPCs. It is stateless, and leaves authorization, auditing and limits to those services.
//
// If a node fails, the browser can retry at another node. Session tokens are valid on every node,
// request IDs deduplicate form submissions, and live update streams start with the full state. See
// DESIGN.md.
package web

import (
	"cmp"
	"html/template"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"

	"google.golang.org/grpc"
)

// Options configures the web UI.
type Options struct {
	Name   string       // host name of the web UI, without a port; requests for other names get 421
	Logger *slog.Logger // nil disables logging
}

// maxForm is the maximum size of a submitted form, in bytes.
const maxForm = 3 << 19

const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// headers are set on every response, including errors.
var headers = map[string]string{
	"Content-Security-Policy":      contentPolicy,
	"Content-Type":                 "text/plain; charset=utf-8",
	"X-Content-Type-Options":       "nosniff",
	"X-Frame-Options":              "DENY",
	"Cache-Control":                "no-store",
	"Referrer-Policy":              "same-origin",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Strict-Transport-Security":    "max-age=31536000", // browsers ignore this header on plain HTTP
}

type handler struct {
	Options
	conn      grpc.ClientConnInterface
	mux       *http.ServeMux
	patterns  []string // all routes of mux; a test checks that each keeps teams apart
	origins   http.CrossOriginProtection
	templates *template.Template
	screens   map[string]screen // keyed by URL path
	renders   chan struct{}     // semaphore for rendering live screens
	// publicRenders is a separate semaphore for screens that need no login, so that anonymous
	// visitors cannot delay logged-in users.
	publicRenders chan struct{}
	// rendering has an entry for each user who holds or waits for a slot in `renders`. The entry's
	// channel is closed when the user's render ends.
	rendering sync.Map
}

// New returns the handler of the web UI. The handler passes each HTTP request's context to its
// RPCs. conn must make each RPC on behalf of that request's HTTP client, and must preserve the
// context's values.
func New(conn grpc.ClientConnInterface, o Options) http.Handler {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	h := &handler{
		Options: o, conn: conn, mux: http.NewServeMux(), templates: parseTemplates(),
		screens: map[string]screen{}, renders: make(chan struct{}, maxRenders), publicRenders: make(chan struct{}, 1),
	}
	h.assetRoutes()
	h.routes()
	h.handleRaw("/", func(http.ResponseWriter, *request) error { return errNoPage })
	return h
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for name, value := range headers {
		w.Header().Set(name, value)
	}
	switch {
	case !strings.EqualFold((&url.URL{Host: r.Host}).Hostname(), h.Name):
		http.Error(w, "This is not the name of this page.", http.StatusMisdirectedRequest)
	case h.origins.Check(r) != nil, isCrossOrigin(r) && !isPageLoad(r):
		http.Error(w, "Other sites may only link to this page.", http.StatusForbidden)
	default:
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		h.mux.ServeHTTP(w, r)
	}
}

// isCrossOrigin reports whether another origin caused the request. A sibling subdomain counts as
// another origin.
func isCrossOrigin(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site")
	return site == "cross-site" || site == "same-site"
}

// isPageLoad reports whether the request is a top-level navigation, as opposed to a frame or a
// prefetch.
func isPageLoad(r *http.Request) bool {
	return r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Mode") == "navigate" &&
		r.Header.Get("Sec-Fetch-Dest") == "document" && r.Header.Get("Sec-Purpose") == ""
}

// handle registers a route.
func (h *handler) handle(pattern string, serve http.HandlerFunc) {
	h.patterns = append(h.patterns, pattern)
	h.mux.Handle(pattern, serve)
}

// handleRaw registers a handler that writes its own response. It does not check the session. If
// serve returns an error, the error page is shown.
func (h *handler) handleRaw(pattern string, serve func(http.ResponseWriter, *request) error) {
	h.handle(pattern, func(w http.ResponseWriter, in *http.Request) {
		r, err := h.newRequest(w, in)
		if err == nil {
			err = serve(w, r)
		}
		if err != nil {
			r.fail(err)
		}
	})
}
