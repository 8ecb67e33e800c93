package web

import (
	"context"
	"net/http"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// requestField is the form field that holds the request ID.
const requestField = "request-id"

// request is a browser's HTTP request, plus what a screen needs to call the services.
type request struct {
	*http.Request
	h      *handler
	w      http.ResponseWriter
	conn   grpc.ClientConnInterface
	ctx    context.Context // context for RPCs; carries the session token and the form's request ID
	id     uuid.UUID       // request ID of the form; zero if there is none
	viewer                 // its field `me` is nil without a login
	// whether this is an automatic update of an open screen, rather than a user action
	live bool

	// unattended is true if the user may not have initiated the request, as with live updates and
	// public pages. An unattended request does not extend the session.
	unattended bool
}

// newRequest wraps an HTTP request. The result is usable even if there is an error, so that the
// caller can show the error.
func (h *handler) newRequest(w http.ResponseWriter, in *http.Request) (*request, error) {
	r := &request{Request: in, h: h, w: w, conn: h.conn, ctx: in.Context()}
	// Reject multipart forms, because parsing them could write secret values to temporary files.
	if strings.Contains(strings.ToLower(in.Header.Get("Content-Type")), "multipart/") || in.ParseForm() != nil {
		return r, invalid("The request is too large or malformed. Use the command line for large values.")
	}
	r.live = in.Method == http.MethodGet && in.Header.Get("Accept") == "text/event-stream"
	md := r.credentials()
	// Accept the request ID only from a POST body. Mutating RPCs require a request ID, so this
	// prevents GET requests from changing anything.
	if id, err := uuid.Parse(in.PostForm.Get(requestField)); err == nil {
		r.id = id
		md.Set(hizov1.MetaRequestID, id.String())
	}
	r.ctx = metadata.NewOutgoingContext(r.ctx, md)
	return r, nil
}

// get returns a form field or query parameter, without surrounding white space.
func (r *request) get(name string) string { return strings.TrimSpace(r.Form.Get(name)) }

// wantsJSON reports whether the request comes from the page's script, which expects JSON instead of
// HTML.
func (r *request) wantsJSON() bool { return r.Header.Get("Accept") == "application/json" }

// navigateTo responds with a small page that loads a local URL. A redirect would not work: if the
// navigation began at another site, the browser would still withhold the SameSite session cookie.
func (r *request) navigateTo(address string) error {
	r.w.Header().Set("Refresh", "0; url="+address)
	return r.writePage(http.StatusOK, "onward", page{Title: "One moment", Data: address})
}
