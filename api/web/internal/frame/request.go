package frame

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// requestField is the form field that holds the request ID.
const requestField = "request-id"

// Request is a browser's HTTP request, plus what a screen needs to call the services.
type Request struct {
	*http.Request
	Viewer
	Writer http.ResponseWriter
	Conn   grpc.ClientConnInterface
	Ctx    context.Context // context for RPCs; carries the session token and the form's request ID
	ID     uuid.UUID       // request ID of the form; zero if there is none
	Live   bool            // whether this is an automatic update of an open screen, not a user action

	h    *Handler
	step int // argument of the last call of Step

	// unattended is true if the user may not have initiated the request, as with live updates and
	// public pages. An unattended request does not extend the session.
	unattended bool
}

// newRequest wraps an HTTP request. The result is usable even if there is an error, so that the
// caller can show the error.
func (h *Handler) newRequest(w http.ResponseWriter, in *http.Request) (*Request, error) {
	r := &Request{Request: in, h: h, Writer: w, Conn: h.conn, Ctx: in.Context()}
	r.locate(in.URL)
	if from, err := url.Parse(in.Referer()); in.Method == http.MethodPost && err == nil {
		r.locate(from)
	}
	// Reject multipart forms, because parsing them could write secret values to temporary files.
	if strings.Contains(strings.ToLower(in.Header.Get("Content-Type")), "multipart/") || in.ParseForm() != nil {
		return r, Invalid("The request is too large or malformed. Use the command line for large values.")
	}
	r.Live = in.Method == http.MethodGet && in.Header.Get("Accept") == "text/event-stream"
	md := r.credentials()
	// Accept the request ID only from a POST body. Mutating RPCs require a request ID, so this
	// prevents GET requests from changing anything.
	if id, err := uuid.Parse(in.PostForm.Get(requestField)); err == nil {
		r.ID = id
		md.Set(hizov1.MetaRequestID, id.String())
	}
	r.Ctx = metadata.NewOutgoingContext(r.Ctx, md)
	return r, nil
}

// Step returns the context for the nth RPC of an action that makes several changes, counted from 0
// up to 255. Each step has its own request ID and its own passkey signature. When the browser sends
// the form again, the steps that are done are not applied twice.
func (r *Request) Step(n int) context.Context {
	if r.step = n; n == 0 || r.ID == uuid.Nil {
		return r.Ctx
	}
	md, _ := metadata.FromOutgoingContext(r.Ctx)
	id := r.ID
	id[len(id)-1] ^= byte(n)
	md.Set(hizov1.MetaRequestID, id.String())
	md.Delete(hizov1.MetaPasskey)
	if signature := r.PostForm.Get(r.passkeyField()); signature != "" {
		md.Set(hizov1.MetaPasskey, signature)
	}
	return metadata.NewOutgoingContext(r.Ctx, md)
}

// passkeyField returns the form field that holds the passkey signature for the current step.
func (r *Request) passkeyField() string {
	if r.step == 0 {
		return "passkey"
	}
	return "passkey." + strconv.Itoa(r.step)
}

// Get returns a form field or query parameter, without surrounding white space.
func (r *Request) Get(name string) string { return strings.TrimSpace(r.Form.Get(name)) }

// TextArea returns the text of a text area, with the browser's CR LF converted to LF.
func (r *Request) TextArea(name string) string {
	return strings.ReplaceAll(r.PostForm.Get(name), "\r\n", "\n")
}

// wantsJSON reports whether the request comes from the page's script, which expects JSON instead of
// HTML.
func (r *Request) wantsJSON() bool { return r.Header.Get("Accept") == "application/json" }

// NavigateTo responds with a small page that loads a local URL. A redirect would not work: if the
// navigation began at another site, the browser would still withhold the SameSite session cookie.
func (r *Request) NavigateTo(address string) error {
	r.Writer.Header().Set("Refresh", "0; url="+address)
	return r.writePage(http.StatusOK, "onward", Page{Title: "One moment", Data: address})
}
