// Package cluster is the part of the web UI for the cluster's nodes, keys and backups.
package cluster

import (
	"embed"

	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)

	h.Screen("/cluster", frame.Screen{Template: "cluster", Load: loadCluster, Live: true})
	h.Dialog("add-node", frame.Dialog{Template: "cluster-add", Load: loadAddNode, Icon: "nodes"})
	h.Action("/cluster/join", frame.Action{Do: createJoinToken})
	h.Dialog("change-node", frame.Dialog{Template: "cluster-change", Load: loadChangeNode, Icon: "nodes"})
	h.Action("/cluster/member", frame.Action{Do: changeNode})
	h.Dialog("seal-cluster", frame.Dialog{Template: "cluster-seal", Load: loadSeal, Icon: "ban"})
	h.Action("/cluster/seal", frame.Action{Do: seal})

	// This screen is not live, because listing backups reads from every file, possibly in S3.
	h.Screen("/backups", frame.Screen{Template: "cluster-backups", Load: loadBackups})
	h.Action("/backups/create", frame.Action{Do: createBackup})
}
