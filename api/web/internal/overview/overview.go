// Package overview is the part of the web UI for the start page and the search.
package overview

import (
	"embed"

	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)
	h.Screen("/", frame.Screen{Template: "overview", Live: true, Load: func(r *frame.Request) (frame.Page, error) {
		return frame.Page{Title: "Overview", Commands: []string{"hizo status"}}, nil
	}})
}
