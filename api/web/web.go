// Package web is Hizo's web page. It renders what the services answer and turns forms into calls. It decides nothing and keeps
// nothing, so each request has the decisions, audit records and limits of the calls that it becomes.
//
// A node may die at any moment. The session is a token of the cluster, each form has a request id, and a live screen begins with its
// whole state. So the browser only has to ask another node again. DESIGN.md has the reasons.
package web

import (
	"cmp"
	"html/template"
	"log/slog"
	"net/http"
	"net/url"
	"strings"

	"google.golang.org/grpc"
)

// Options of the page.
type Options struct {
	Name   string       // host name of the page, without a port; requests for other names get 421
	Logger *slog.Logger // nil: nothing is logged
}

// maxForm is the size of the largest form in bytes.
const maxForm = 3 << 19

const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// headers are on every answer, errors included.
var headers = map[string]string{
	"Content-Security-Policy":      contentPolicy,
	"Content-Type":                 "text/plain; charset=utf-8",
	"X-Content-Type-Options":       "nosniff",
	"X-Frame-Options":              "DENY",
	"Cache-Control":                "no-store",
	"Referrer-Policy":              "same-origin",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Strict-Transport-Security":    "max-age=31536000", // browsers ignore it on plain HTTP
}

type handler struct {
	Options
	conn      grpc.ClientConnInterface
	mux       *http.ServeMux
	origins   http.CrossOriginProtection
	templates *template.Template
	screens   map[string]screen // by path
	renders   chan struct{}     // places for live screens that are being rendered
	doors     chan struct{}     // the same for strangers, so that nobody with a login waits for them
}

// New returns the page. conn must call as the client of the request whose context it is given, and keep the values of that context.
func New(conn grpc.ClientConnInterface, o Options) http.Handler {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	h := &handler{
		Options: o, conn: conn, mux: http.NewServeMux(), templates: parseTemplates(),
		screens: map[string]screen{}, renders: make(chan struct{}, maxRenders), doors: make(chan struct{}, 1),
	}
	h.assetRoutes()
	h.routes()
	h.raw("/", func(http.ResponseWriter, *request) error { return errNoPage })
	return h
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for name, value := range headers {
		w.Header().Set(name, value)
	}
	switch {
	case !strings.EqualFold((&url.URL{Host: r.Host}).Hostname(), h.Name):
		http.Error(w, "This is not the name of this page.", http.StatusMisdirectedRequest)
	case h.origins.Check(r) != nil, fromElsewhere(r) && !isPageLoad(r):
		http.Error(w, "Other sites may only link to this page.", http.StatusForbidden)
	default:
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		h.mux.ServeHTTP(w, r)
	}
}

// fromElsewhere reports whether another origin has caused a request. A neighbour in the company's domain is another origin too.
func fromElsewhere(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site")
	return site == "cross-site" || site == "same-site"
}

// isPageLoad reports whether the person will see the answer in a tab of its own: not in a frame, and not fetched ahead.
func isPageLoad(r *http.Request) bool {
	return r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Mode") == "navigate" &&
		r.Header.Get("Sec-Fetch-Dest") == "document" && r.Header.Get("Sec-Purpose") == ""
}

// raw adds a route that writes its answer itself, and checks no login. An error becomes the error page.
func (h *handler) raw(pattern string, serve func(http.ResponseWriter, *request) error) {
	h.mux.HandleFunc(pattern, func(w http.ResponseWriter, in *http.Request) {
		r, err := h.newRequest(w, in)
		if err == nil {
			err = serve(w, r)
		}
		if err != nil {
			r.fail(err)
		}
	})
}
