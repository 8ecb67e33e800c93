// Package audit implements `hizo audit`, which searches, exports and verifies the audit log,
// and manages its sinks and retention.
package audit

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo audit`.
type Cmd struct {
	Who    whoCmd    `cmd:"" help:"Show who received a value by any method, newest first."`
	What   whatCmd   `cmd:"" help:"Show which values an identity received, and which are still valid. Use --rotate to invalidate them."`
	Tail   tailCmd   `cmd:"" help:"Show the newest records. Use --follow to stream new ones."`
	Search searchCmd `cmd:"" help:"Search records, newest first."`
	Export exportCmd `cmd:"" help:"Export the audit log for offline verification."`
	Prove  proveCmd  `cmd:"" help:"Prove that a record is in the log."`
	Verify verifyCmd `cmd:"" help:"Verify an export offline, or the live log."`
	Report reportCmd `cmd:"" help:"Write a report on a vault for an auditor. The default period is 90 days."`

	Checker    checkerCmd    `cmd:"" help:"Write an HTML page that verifies the proof of a record offline."`
	Checkpoint checkpointCmd `cmd:"" help:"Write the newest checkpoint. Store it outside the cluster to detect removed records later."`

	Sink      sinkCmd      `cmd:"" help:"Stream the log to files, SIEMs and archives."`
	Retention retentionCmd `cmd:"" help:"Manage how long the nodes keep records."`
}

var RecordHead = []string{
	"SEQUENCE", "TIME", "PRINCIPAL", "ACTION", "RESOURCE", "DECISION", "OUTCOME", "ADDRESS", "DETAIL",
}

// RecordRow formats an audit record as a table row with the columns of RecordHead.
func RecordRow(r *hizov1.AuditRecord) []string {
	var detail []string
	if r.GetCount() > 1 {
		detail = append(detail, fmt.Sprintf("%d times", r.GetCount()))
	}
	for _, text := range []string{r.GetDetail(), r.GetReason()} {
		if text != "" {
			detail = append(detail, text)
		}
	}
	if r.GetClaims()[passkey.Claim] != "" {
		detail = append(detail, "with a passkey")
	}
	return []string{
		fmt.Sprint(r.GetSequence()), cli.FormatTimeMilli(r.GetTimeUnixMs()), cli.OrDash(r.GetPrincipal()),
		r.GetAction(),
		cli.OrDash(cli.WithVersion(r.GetResource(), r.GetVersion())), r.GetDecision(), cli.OrDash(r.GetOutcome()),
		cli.OrDash(r.GetClientAddress()),
		strings.Join(detail, "; "),
	}
}
