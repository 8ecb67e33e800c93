package web

import (
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// screen is a page that answers one question. Loading it changes nothing.
type screen struct {
	template string
	load     func(*request) (page, error)
	live     bool // the elements with data-live follow the cluster; see live.go
	public   bool // needs no login
}

// page is what a screen shows.
type page struct {
	Title    string
	Question string   // that the screen answers
	Commands []string // that do the same on the command line
	Data     any      // for the screen's template
	Script   string   // a further file of assets/
}

// screen adds a screen. Its address serves the page, the same as a tree for the script, and the stream of its changes.
func (h *handler) screen(path string, s screen) {
	h.screens[path] = s
	pattern := "GET " + path
	if strings.HasSuffix(path, "/") {
		pattern += "{$}"
	}
	h.raw(pattern, func(_ http.ResponseWriter, r *request) error {
		if fromElsewhere(r.Request) && !s.public { // a screen is on record in the person's name, so the person decides
			return r.writePage(http.StatusOK, "linked", page{Title: "Open this screen?", Data: path + queryOf(r.URL.Query())})
		}
		r.unattended = r.live || s.public && !r.scripted()
		if r.live {
			return r.stream(s)
		}
		if err := r.identify(); err != nil && !s.public {
			return r.turnAway(err)
		}
		p, err := s.load(r)
		if err != nil {
			return err
		}
		if !r.scripted() {
			return r.writePage(http.StatusOK, s.template, p)
		}
		root, err := h.parsed(s.template, p.Data)
		if err == nil {
			r.writeReply(reply{Tree: childrenOf(root)})
		}
		return err
	})
}

// turnAway answers a person whom the cluster does not recognise. The door says why.
func (r *request) turnAway(err error) error {
	switch reason := reasonOf(err); {
	case r.scripted():
	case reason == hizov1.ReasonUnauthenticated, reason == hizov1.ReasonSealed, reason == hizov1.ReasonNotInitialised:
		http.Redirect(r.w, r.Request, "/door", http.StatusSeeOther)
		return nil
	}
	return err
}
