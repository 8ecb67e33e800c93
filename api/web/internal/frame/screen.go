package frame

import (
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// Screen is one page of the web UI. Loading it has no side effects.
type Screen struct {
	Template string
	Load     func(*Request) (Page, error)
	Section  string // path of the sidebar entry that the screen belongs to; the default is its own path
	Live     bool   // whether elements with a data-live attribute update automatically (live.go)
	Public   bool   // accessible without a login
}

// Page is what a screen or a dialog shows.
type Page struct {
	Title    string   // for the browser's tab and the breadcrumbs, or the heading of a dialog
	Subtitle string   // shown under the heading of a dialog
	Vault    string   // vault of the object shown; the default is the query parameter "vault"
	Commands []string // equivalent CLI commands
	Data     any      // data for the template
	Script   string   // file name of an extra script under /assets/ that the page loads
}

// Screen registers a screen at a path. Depending on the Accept header, the path serves an HTML
// page, the same content as JSON for the page's script, or a stream of live updates. If the URL
// names a dialog, the JSON holds only that dialog.
func (h *Handler) Screen(path string, s Screen) {
	h.screens[path] = s
	pattern := "GET " + path
	if strings.HasSuffix(path, "/") {
		pattern += "{$}"
	}
	register := h.Raw
	if s.Public {
		register = h.Public
	}
	register(pattern, func(_ http.ResponseWriter, r *Request) error {
		r.unattended = r.Live || s.Public && !r.wantsJSON()
		if r.Live {
			return r.stream(s)
		}
		if err := r.Authenticate(); err != nil && !s.Public {
			return r.redirectToLogin(err)
		}
		if r.wantsJSON() && r.Get(dialogParameter) != "" && r.Me != nil {
			return r.replyWith(Outcome{Block: "dialog", Data: r.loadDialog()})
		}
		p, err := s.Load(r)
		if err != nil {
			return err
		}
		if !r.wantsJSON() {
			return r.writePage(http.StatusOK, s.Template, p)
		}
		root, err := h.renderTree(s.Template, p.Data)
		if err == nil {
			r.writeReply(reply{Tree: childrenOf(root)})
		}
		return err
	})
}

// redirectToLogin sends the browser to the login page if err means that there is no valid session,
// or that the node is sealed or uninitialized. It returns err unchanged for other errors, and for
// requests from the page's script.
func (r *Request) redirectToLogin(err error) error {
	switch reason := ReasonOf(err); {
	case r.wantsJSON():
	case reason == hizov1.ReasonUnauthenticated, reason == hizov1.ReasonSealed, reason == hizov1.ReasonNotInitialized:
		http.Redirect(r.Writer, r.Request, "/login", http.StatusSeeOther)
		return nil
	}
	return err
}
