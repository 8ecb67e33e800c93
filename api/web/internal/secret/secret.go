// Package secret is the part of the web UI for the screen of one secret.
package secret

import "github.com/hizo/hizo/api/web/internal/frame"

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {}
