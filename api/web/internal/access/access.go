// Package access is the part of the web UI for users, roles and policies.
package access

import "github.com/hizo/hizo/api/web/internal/frame"

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {}
