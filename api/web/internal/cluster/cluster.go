// Package cluster is the part of the web UI for the cluster's nodes and its backups.
package cluster

import "github.com/hizo/hizo/api/web/internal/frame"

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {}
