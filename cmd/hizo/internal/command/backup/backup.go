// Package backup implements `hizo backup`, which creates, lists and verifies backups.
package backup

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo backup`.
type Cmd struct {
	Create createCmd `cmd:"" help:"Create a backup now, in the destination configured on the nodes."`
	List   listCmd   `cmd:"" help:"List the backups in the destination configured on the nodes."`
	Verify verifyCmd `cmd:"" help:"Verify a backup offline. To restore one, run \"hizod restore\" on a node."`
}

// backupTimeout is the minimum timeout for creating a backup, even if --timeout is shorter. A
// backup is slow, because the whole state is read, encrypted, written and read back at a throttled
// rate.
const backupTimeout = 6 * time.Hour

type createCmd struct{}

func (createCmd) Run(s *cli.Session, cl *client.Client) error {
	ctx, cancel := context.WithTimeout(s.Ctx, max(s.Flags.Timeout, backupTimeout))
	defer cancel()
	b, err := cl.Backups().CreateBackup(ctx, &hizov1.CreateBackupRequest{})
	return s.ShowResult(b, err, cli.Table{Rows: [][]string{
		{"backup", b.GetName()},
		{"in", b.GetDestination()},
		{"audit records", fmt.Sprint(b.GetAuditRecords())},
		{
			"sha256", hex.EncodeToString(b.GetSha256()) +
				" (of the file without the proof at its end; the audit log has the same)",
		},
	}})
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session, cl *client.Client) error {
	ctx, cancel := context.WithTimeout(s.Ctx, max(s.Flags.Timeout, 5*time.Minute))
	defer cancel()
	r, err := cl.Backups().ListBackups(ctx, &hizov1.ListBackupsRequest{})
	if err != nil {
		return err
	}
	t := cli.Table{Head: []string{"BACKUP", "CREATED", "SIZE", "AUDIT RECORDS", "UNSEALED BY"}}
	for _, b := range r.GetBackups() {
		if b.GetProblem() != "" {
			t.Add(b.GetName(), "-", display.Size(b.GetSize()), "-", b.GetProblem())
			continue
		}
		t.Add(b.GetName(), cli.FormatTime(b.GetCreatedUnixMs()/1000), display.Size(b.GetSize()),
			fmt.Sprint(b.GetAuditRecords()),
			fmt.Sprintf("%d of %d key holders", b.GetKeyHoldersNeeded(), b.GetKeyHolders()))
	}
	if s.Flags.Format == "table" {
		s.Note("%s; the listed files are not verified: `hizo backup verify FILE` verifies one", r.GetDestination())
	}
	return s.Show(r, t)
}

type verifyCmd struct {
	File       string `arg:"" help:"Backup file to verify, or - for standard input."`
	Trust      string `env:"HIZO_TRUST" type:"path" placeholder:"FILE" help:"The trust file that \"hizo cluster init\" wrote (HIZO_TRUST)."`
	Checkpoint string `type:"path" placeholder:"FILE" help:"Checkpoint stored outside the cluster, used to count the audit records missing from the backup."`
	MinSigners int    `default:"1" placeholder:"N" help:"Fail unless the cluster that signed the backup has at least N members."`
}

// Run verifies a backup offline. It needs only the trust file from `hizo cluster init`, not a
// running node or a key holder's share.
func (c *verifyCmd) Run(s *cli.Session) error {
	if c.Trust == "" {
		return errors.New("no trust file configured: pass --trust FILE, which `hizo cluster init` wrote")
	}
	trust, err := cli.ReadTrust(c.Trust)
	if err != nil {
		return err
	}
	in := io.ReadCloser(s.Stdin)
	if c.File != "-" {
		if in, err = os.Open(c.File); err != nil {
			return err
		}
		defer in.Close()
	}
	report, err := audit.VerifyBackup(in, trust)
	if err != nil {
		return fmt.Errorf("NOT VERIFIED: %w", err)
	}
	if n := len(report.State.Signers); n < c.MinSigners {
		return fmt.Errorf("NOT VERIFIED: the cluster has %s, fewer than --min-signers %d",
			display.Plural(n, "member"), c.MinSigners)
	}
	if n := len(report.State.Signers); n < 3 && c.MinSigners < 2 {
		s.Note("the cluster has only %s: anyone who holds the keys of a majority of its members could have written this backup",
			display.Plural(n, "member"))
	}
	h := report.Header
	rows := [][]string{
		{"verified", "yes"},
		{"cluster", h.Cluster + " " + h.Name},
		{"created", audit.TimeText(report.Time)},
		{"audit records", fmt.Sprintf("%d (numbers 0 to %d); the record of this backup is number %d", h.Records,
			h.Records-1, report.Seq)},
		{"signed by", fmt.Sprintf("a majority of the members (%d), over %d records", len(report.State.Signers),
			report.State.Size)},
		{"unsealed by", fmt.Sprintf("%d of %d key holders", h.Threshold, h.KeyHolders)},
		{"size of the state", display.Size(h.Bytes)},
	}
	behind := uint64(0)
	if c.Checkpoint != "" {
		note, err := cli.ReadCheckpoint(c.Checkpoint)
		if err != nil {
			return err
		}
		if note.Origin != h.Origin {
			return fmt.Errorf("%s belongs to the log %s, but the backup belongs to %s", c.Checkpoint,
				note.Origin, h.Origin)
		}
		if warning, err := report.CheckCheckpoint(note); err != nil {
			return fmt.Errorf("NOT VERIFIED: %s: %w", c.Checkpoint, err)
		} else if warning != "" {
			s.Note("warning: %s", warning)
		}
		text := "none: the backup is as new as the checkpoint, or newer"
		if note.Size > h.Records {
			behind = note.Size - h.Records
			text = fmt.Sprintf("%d audit records, its own among them, up to the checkpoint of %s", behind,
				audit.TimeText(note.Time))
		}
		if behind == 1 && bytes.Equal(note.Root[:], report.OwnCheckpoint()) {
			text = "only its own audit record: a restore needs no --waive"
		}
		rows = append(rows, []string{"missing", text})
	}
	return s.ShowValue(struct {
		Verified   bool   `json:"verified"`
		Cluster    string `json:"cluster"`
		Time       int64  `json:"time_unix_ms,string"`
		Records    uint64 `json:"audit_records,string"`
		Record     uint64 `json:"audit_record_of_it,string"`
		Signers    int    `json:"signers"`
		Threshold  int    `json:"key_holders_needed"`
		KeyHolders int    `json:"key_holders"`
		SHA256     string `json:"sha256"`
		Missing    uint64 `json:"missing_records,string"`
	}{
		true, h.Cluster, report.Time, h.Records, report.Seq, len(report.State.Signers), h.Threshold, h.KeyHolders,
		hex.EncodeToString(report.Digest[:]), behind,
	}, cli.Table{Rows: rows})
}
