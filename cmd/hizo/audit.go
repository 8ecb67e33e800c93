package main

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/hizov1"
)

type auditCmd struct {
	Who    auditWhoCmd    `cmd:"" help:"Show who got a value, in whatever way, newest first."`
	What   auditWhatCmd   `cmd:"" help:"Show what a person or job got, and what is still valid of it. With --rotate, end it."`
	Tail   auditTailCmd   `cmd:"" help:"Show the newest records. With --follow, also new ones as they are written."`
	Search auditSearchCmd `cmd:"" help:"Search records, newest first."`
	Export auditExportCmd `cmd:"" help:"Write an export that can be verified offline."`
	Prove  auditProveCmd  `cmd:"" help:"Prove that a record is in the log."`
	Verify auditVerifyCmd `cmd:"" help:"Verify an export offline, or the live log."`

	Checker    auditCheckerCmd    `cmd:"" help:"Write a web page that checks the proof of a record from disk, offline."`
	Checkpoint auditCheckpointCmd `cmd:"" help:"Write the newest checkpoint. Keep it outside the cluster: it later shows whether records were removed."`

	Sink      auditSinkCmd      `cmd:"" help:"Have the cluster send the log to files, log servers and archives."`
	Retention auditRetentionCmd `cmd:"" help:"How long the nodes keep records."`
}

var recordHead = []string{"SEQUENCE", "TIME", "PRINCIPAL", "ACTION", "RESOURCE", "DECISION", "OUTCOME", "ADDRESS", "DETAIL"}

// recordRow is an audit record as a row under recordHead.
func recordRow(r *hizov1.AuditRecord) []string {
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
		fmt.Sprint(r.GetSequence()), clockMilli(r.GetTimeUnixMs()), orDash(r.GetPrincipal()), r.GetAction(),
		orDash(versioned(r.GetResource(), r.GetVersion())), r.GetDecision(), orDash(r.GetOutcome()), orDash(r.GetClientAddress()),
		strings.Join(detail, "; "),
	}
}

// versioned is a secret with its version: VAULT/PATH@3. Version 0 is none.
func versioned(secret string, version uint32) string {
	if version == 0 {
		return secret
	}
	return fmt.Sprintf("%s@%d", secret, version)
}
