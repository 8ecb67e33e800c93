// Package audit is the part of the web UI for the audit log, its proofs and the audit report.
package audit

import "github.com/hizo/hizo/api/web/internal/frame"

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {}
