package frame

import (
	"html/template"
	"net/url"
	"strings"
)

const (
	dialogParameter = "dialog" // query parameter that names the open dialog
	dialogPrefix    = "d."     // prefix of the query parameters that belong to the dialog
)

// Dialog is a form that opens over any screen, at the URL that Viewer.Dialog returns. Loading it has
// no side effects.
type Dialog struct {
	Template string
	// Load reads the dialog's parameters with Request.Get. A parameter that the dialog lacks is taken
	// from the screen's URL.
	Load  func(*Request) (Page, error)
	Icon  string // name of a symbol in icons.html
	Class string // extra CSS class: "medium", "wide" or "switcher"
}

// Dialog registers a dialog.
func (h *Handler) Dialog(name string, d Dialog) {
	h.routes = append(h.routes, "DIALOG "+name)
	h.dialogs[name] = d
}

// dialogView is the data of the template "dialog".
type dialogView struct {
	Dialog
	Page
	Body   template.HTML
	Err    error
	Advice string
	Path   string     // of the screen below
	Query  url.Values // of the screen below
}

// loadDialog loads the dialog that the URL names. If that fails, the dialog shows the error.
func (r *Request) loadDialog() *dialogView {
	view := &dialogView{Dialog: r.h.dialogs[r.Get(dialogParameter)], Path: r.path, Query: r.query, Err: ErrNoPage}
	if view.Load != nil {
		inner := *r
		inner.Request = r.Clone(r.Context())
		for key, values := range r.Form {
			if name, ok := strings.CutPrefix(key, dialogPrefix); ok {
				inner.Form[name] = values
			}
		}
		if view.Page, view.Err = view.Load(&inner); view.Err == nil {
			view.Body, view.Err = r.h.render(view.Template, view.Data)
		}
	}
	if view.Err != nil {
		view.Err = r.redact(view.Err)
		_, title, advice := describeError(view.Err)
		view.Dialog, view.Page, view.Advice = Dialog{}, Page{Title: title}, advice
	}
	return view
}
