// Package secrets is the part of the web UI for the list of secrets, and the dialogs that create and import them.
package secrets

import "github.com/hizo/hizo/api/web/internal/frame"

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {}
