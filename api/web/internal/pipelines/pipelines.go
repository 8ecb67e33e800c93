// Package pipelines is the part of the web UI for pipelines and workloads.
package pipelines

import "github.com/hizo/hizo/api/web/internal/frame"

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {}
