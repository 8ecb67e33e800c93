// Package audit is the part of the web UI for the audit log, its proofs and the audit report.
package audit

import (
	"embed"

	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/cluster/audit"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)
	h.Asset("checker.js", []byte(audit.CheckerScript()))

	h.Screen("/audit", frame.Screen{Template: "audit", Load: loadLog, Live: true})
	h.Screen("/audit/record", frame.Screen{Template: "audit-record", Load: loadRecord, Section: "/audit", Live: true})
	h.Dialog("audit-range", frame.Dialog{Template: "audit-range", Load: loadRange, Icon: "clock"})

	h.Raw("GET /audit/records", exportRecords)
	h.Raw("GET /audit/export", exportLog)
	h.Raw("GET /audit/checkpoint", downloadCheckpoint)
	h.Raw("GET /audit/proof", downloadProof)

	h.Dialog("audit-report", frame.Dialog{Template: "audit-report", Load: loadReportForm, Icon: "log"})
	h.Action("/audit/report", frame.Action{Do: checkReportForm})
	h.Raw("GET /audit/report", reporter{frame.NewSlots(maxReports)}.download)
}
