// Package frame holds what all screens of the web UI share: routing, sessions, the layout, dialogs,
// lists, forms, live updates and the browser's script. The screens themselves are in its sibling
// packages.
package frame

import (
	"cmp"
	"html/template"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
)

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

// Handler serves the screens, dialogs and actions that are registered with it.
type Handler struct {
	name      string
	logger    *slog.Logger
	conn      grpc.ClientConnInterface
	mux       *http.ServeMux
	routes    []string
	origins   http.CrossOriginProtection
	templates *template.Template
	styles    []byte            // content of /assets/hizo.css
	screens   map[string]Screen // keyed by URL path
	dialogs   map[string]Dialog
	cluster   atomic.Pointer[string] // the cluster's name, once it is known
	renders   *Slots                 // for rendering live screens
	// publicRenders is for screens that need no login, so that anonymous visitors cannot delay users.
	publicRenders *Slots
}

// New returns a handler for requests to the host `name`, with the routes that the functions in
// `areas` register. A nil logger disables logging.
func New(conn grpc.ClientConnInterface, name string, logger *slog.Logger, areas ...func(*Handler)) *Handler {
	h := &Handler{
		name: name, logger: cmp.Or(logger, slog.New(slog.DiscardHandler)), conn: conn, mux: http.NewServeMux(),
		templates: template.New(""), screens: map[string]Screen{}, dialogs: map[string]Dialog{},
		renders: NewSlots(maxRenders), publicRenders: NewSlots(1),
	}
	h.Templates(files, functions)
	for _, register := range areas {
		register(h)
	}
	h.assetRoutes()
	h.Public("/", func(http.ResponseWriter, *Request) error { return ErrNoPage })
	return h
}

// Routes returns the patterns of all routes, and "DIALOG name" for each dialog. A test checks that
// each keeps teams apart.
func (h *Handler) Routes() []string { return slices.Clone(h.routes) }

// Screens returns the paths of all screens.
func (h *Handler) Screens() []string { return slices.Sorted(maps.Keys(h.screens)) }

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for name, value := range headers {
		w.Header().Set(name, value)
	}
	switch {
	case !strings.EqualFold((&url.URL{Host: r.Host}).Hostname(), h.name):
		http.Error(w, "This is not the name of this page.", http.StatusMisdirectedRequest)
	case h.origins.Check(r) != nil, IsCrossOrigin(r) && !isPageLoad(r):
		http.Error(w, "Other sites may only link to this page.", http.StatusForbidden)
	default:
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		h.mux.ServeHTTP(w, r)
	}
}

// IsCrossOrigin reports whether another origin caused the request. A sibling subdomain counts as
// another origin.
func IsCrossOrigin(r *http.Request) bool {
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
func (h *Handler) handle(pattern string, serve http.HandlerFunc) {
	h.routes = append(h.routes, pattern)
	h.mux.Handle(pattern, serve)
}

// Raw registers a handler that writes its own response. It does not check the session. If
// serve returns an error, the error page is shown.
//
// A user who comes from another site has to click first. Otherwise that site could cause page views
// and downloads that are audited under the user's name.
func (h *Handler) Raw(pattern string, serve func(http.ResponseWriter, *Request) error) {
	h.Public(pattern, func(w http.ResponseWriter, r *Request) error {
		if IsCrossOrigin(r.Request) {
			return r.writePage(http.StatusOK, "linked", Page{
				Title: "Open this screen?", Data: r.URL.Path + queryOf(r.URL.Query()),
			})
		}
		return serve(w, r)
	})
}

// Public is like Raw, but other sites can send the browser straight to the handler.
func (h *Handler) Public(pattern string, serve func(http.ResponseWriter, *Request) error) {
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
