package web

import (
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// screen is one page of the web UI. Loading it has no side effects.
type screen struct {
	template string
	load     func(*request) (page, error)
	live     bool // whether elements with a data-live attribute update automatically (live.go)
	public   bool // accessible without a login
}

// page is what a screen shows.
type page struct {
	Title    string
	Question string   // subtitle of the page
	Commands []string // equivalent CLI commands
	Data     any      // data for the screen's template
	Script   string   // file name of an extra script in assets/ that the page loads
}

// screen registers a screen at a path. Depending on the Accept header, the path serves an HTML
// page, the same content as JSON for the page's script, or a stream of live updates.
func (h *handler) screen(path string, s screen) {
	h.screens[path] = s
	pattern := "GET " + path
	if strings.HasSuffix(path, "/") {
		pattern += "{$}"
	}
	h.handleRaw(pattern, func(_ http.ResponseWriter, r *request) error {
		// If the user came from another site, ask for a click before loading the screen. Otherwise
		// that site could trigger page views that are audited under the user's name.
		if isCrossOrigin(r.Request) && !s.public {
			return r.writePage(http.StatusOK, "linked", page{
				Title: "Open this screen?", Data: path + queryOf(r.URL.Query()),
			})
		}
		r.unattended = r.live || s.public && !r.wantsJSON()
		if r.live {
			return r.stream(s)
		}
		if err := r.authenticate(); err != nil && !s.public {
			return r.redirectToLogin(err)
		}
		p, err := s.load(r)
		if err != nil {
			return err
		}
		if !r.wantsJSON() {
			return r.writePage(http.StatusOK, s.template, p)
		}
		root, err := h.renderTree(s.template, p.Data)
		if err == nil {
			r.writeReply(reply{Tree: childrenOf(root)})
		}
		return err
	})
}

// redirectToLogin sends the browser to the login page if err means that there is no valid session,
// or that the node is sealed or uninitialized. It returns err unchanged for other errors, and for
// requests from the page's script.
func (r *request) redirectToLogin(err error) error {
	switch reason := reasonOf(err); {
	case r.wantsJSON():
	case reason == hizov1.ReasonUnauthenticated, reason == hizov1.ReasonSealed, reason == hizov1.ReasonNotInitialized:
		http.Redirect(r.w, r.Request, "/login", http.StatusSeeOther)
		return nil
	}
	return err
}
