package web

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// requestField is the field of each form that holds its request id.
const requestField = "request-id"

// request is a request of a browser, with what a screen needs to call the services.
type request struct {
	*http.Request
	h    *handler
	w    http.ResponseWriter
	conn grpc.ClientConnInterface
	ctx  context.Context        // for calls: has the session and the form's request id
	id   uuid.UUID              // the form's request id; zero without one
	me   *hizov1.WhoAmIResponse // nil without a login
	live bool                   // an open screen is being brought up to date; no person has done anything

	// unattended requests do not extend the session. They include those that need no login, which another site's link can set off.
	unattended bool
}

// newRequest returns a request even with an error, so that the error can be shown.
func (h *handler) newRequest(w http.ResponseWriter, in *http.Request) (*request, error) {
	r := &request{Request: in, h: h, w: w, conn: h.conn, ctx: in.Context()}
	// A multipart form could put values into temporary files.
	if strings.Contains(strings.ToLower(in.Header.Get("Content-Type")), "multipart/") || in.ParseForm() != nil {
		return r, invalid("The request is too large or malformed. Use the command line for large values.")
	}
	r.live = in.Method == http.MethodGet && in.Header.Get("Accept") == "text/event-stream"
	md := r.credentials()
	if id, err := uuid.Parse(in.PostForm.Get(requestField)); err == nil { // a GET has none, so the gate lets it change nothing
		r.id = id
		md.Set(hizov1.MetaRequestID, id.String())
	}
	r.ctx = metadata.NewOutgoingContext(r.ctx, md)
	return r, nil
}

// get returns a field of the form or of the query, without the space around it.
func (r *request) get(name string) string { return strings.TrimSpace(r.Form.Get(name)) }

// has reports whether the person has one of the roles. It chooses what to offer. The gate decides what is allowed.
func (r *request) has(roles ...string) bool {
	return slices.ContainsFunc(r.me.GetRoles(), func(role string) bool { return slices.Contains(roles, role) })
}

// scripted reports whether the script asks, which takes a reply instead of a page.
func (r *request) scripted() bool { return r.Header.Get("Accept") == "application/json" }

// onward answers with a small page that goes on to an address of our own. After a redirect the browser would still hold back the
// session's cookie, if the visit began at another site.
func (r *request) onward(address string) error {
	r.w.Header().Set("Refresh", "0; url="+address)
	return r.writePage(http.StatusOK, "onward", page{Title: "One moment", Data: address})
}
