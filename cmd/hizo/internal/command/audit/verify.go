package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type verifyCmd struct {
	Export string `arg:"" optional:"" help:"Export file or archive directory to verify, or - for standard input (default: the cluster's live log)."`
	Trust  string `env:"HIZO_TRUST" type:"path" placeholder:"FILE" help:"The trust file that \"hizo cluster init\" wrote (HIZO_TRUST)."`
	State  string `type:"path" placeholder:"FILE" help:"Resume from the state in this file, and save the new state to it."`

	MinSigners    int  `default:"1" placeholder:"N" help:"Fail unless the cluster that signed the newest checkpoint has at least N members."`
	Complete      bool `help:"Fail if older records are missing, for example after pruning."`
	AllowUnsigned bool `help:"Accept records after the newest checkpoint, which no member has signed yet."`
}

func (c *verifyCmd) Run(s *cli.Session) error {
	from, err := c.initialState()
	if err != nil {
		return err
	}
	report, err := c.verify(s, from)
	if err != nil {
		if _, forged := errors.AsType[*audit.VerifyError](err); forged {
			return fmt.Errorf("NOT VERIFIED: %w", err)
		}
		return err
	}
	if err := c.checkSignatures(report); err != nil {
		return fmt.Errorf("NOT VERIFIED: %w", err)
	}
	if report.First > from.Size {
		missing := fmt.Sprintf("records 0 to %d are not here", report.First-1)
		if c.Complete {
			return fmt.Errorf("NOT VERIFIED: %s: verify the archive first, with --state FILE", missing)
		}
		s.Note("%s: if the retention has dropped them, `hizo audit verify DIRECTORY` verifies them in the archive",
			missing)
	}
	first := fmt.Sprintf("record %d", report.First)
	if report.Records > 0 {
		first += " of " + cli.FormatTimeMilli(report.FirstTime)
	}
	if n := len(report.State.Signers); n < 3 && c.MinSigners < 2 {
		s.Note("the cluster has only %s: anyone who holds the keys of a majority of its members could have written this log; compare it with the state of an earlier verification (--state)",
			display.Plural(n, "member"))
	}
	if err := c.saveState(report.State); err != nil {
		return err
	}
	return s.ShowValue(struct {
		Verified    bool   `json:"verified"`
		Cluster     string `json:"cluster"`
		Records     uint64 `json:"records,string"`
		Checkpoints uint64 `json:"checkpoints,string"`
		Unsigned    uint64 `json:"unsigned,string"`
		Size        uint64 `json:"size,string"`
		Signers     int    `json:"signers"`
		Time        int64  `json:"time_unix_ms,string"`
		First       uint64 `json:"first,string"`
		FirstTime   int64  `json:"first_time_unix_ms,string"`
	}{
		true, report.State.Cluster, report.Records, report.Checkpoints, report.Unsigned,
		report.State.Size, len(report.State.Signers), report.State.Time, report.First, report.FirstTime,
	}, cli.Table{Rows: [][]string{
		{"verified", "yes"},
		{"cluster", report.State.Cluster},
		{"begins at", first},
		{
			"records", fmt.Sprintf("%d, and %d of them come after the newest checkpoint", report.Records,
				report.Unsigned),
		},
		{
			"checkpoints", fmt.Sprintf("%d, the newest of %s over %d records", report.Checkpoints,
				cli.FormatTimeMilli(report.State.Time), report.State.Size),
		},
		{"signers", display.Plural(len(report.State.Signers), "member")},
	}})
}

// checkSignatures checks that enough cluster members signed the audit records. Unsigned records
// could be forged.
func (c *verifyCmd) checkSignatures(r audit.Report) error {
	switch {
	case r.State.Size == 0:
		return errors.New(
			"the export holds no checkpoint, so no member has signed its records: export again from record 0")
	case r.Unsigned > 0 && !c.AllowUnsigned:
		return fmt.Errorf("records %d to %d come after the newest checkpoint, so no member has signed them: export up to a checkpoint (the default), or pass --allow-unsigned",
			r.State.Size, r.State.Size+r.Unsigned-1)
	case len(r.State.Signers) < c.MinSigners:
		return fmt.Errorf("the cluster has %s, fewer than --min-signers %d",
			display.Plural(len(r.State.Signers), "member"), c.MinSigners)
	}
	return nil
}

// initialState returns the point in the audit log at which verification starts. If an earlier
// verification saved its state, verification resumes there. Otherwise it starts at the log's first
// record, which the trust file identifies.
func (c *verifyCmd) initialState() (audit.State, error) {
	if c.State != "" {
		state, err := readState(c.State)
		if err == nil && c.Trust != "" {
			trust, err := cli.ReadTrust(c.Trust)
			if err != nil {
				return state, err
			}
			if trust.Cluster != state.Cluster || trust.Genesis != state.Genesis {
				return state, fmt.Errorf("%s and %s are of different clusters", c.Trust, c.State)
			}
			// Use the trust file's list of backup restores, which may be newer than the list in the
			// saved state.
			state.Restores = trust.Restores
		}
		if err == nil || !errors.Is(err, os.ErrNotExist) {
			return state, err
		}
	}
	if c.Trust == "" {
		return audit.State{}, errors.New("no trust file configured: pass --trust FILE, which `hizo cluster init` wrote")
	}
	trust, err := cli.ReadTrust(c.Trust)
	return trust.InitialState(), err
}

func readState(path string) (audit.State, error) {
	var state audit.State
	b, err := cli.ReadFile(path, 16<<20)
	if err != nil {
		return state, fmt.Errorf("state of a verification: %w", err)
	}
	if err := json.Unmarshal(b, &state); err != nil || state.Cluster == "" {
		return state, fmt.Errorf(
			"%s is not the state of a verification: pass the file that `hizo audit verify --state` wrote", path)
	}
	return state, nil
}

func (c *verifyCmd) verify(s *cli.Session, from audit.State) (audit.Report, error) {
	switch c.Export {
	case "-":
		return audit.Verify(s.Stdin, from)
	case "":
		cl, err := s.Connect()
		if err != nil {
			return audit.Report{}, err
		}
		r, w := io.Pipe()
		go func() { w.CloseWithError(export(s, cl, from.Size, 0, w)) }()
		defer r.Close()
		// Save progress only when verifying the cluster's live log, where verification can resume
		// at any record. An export file is always verified in full.
		p := progress{cmd: c, written: time.Now()}
		report, err := audit.VerifyWithProgress(r, from, p.onCheckpoint)
		if err == nil {
			return report, nil
		}
		if errors.Is(err, context.Canceled) {
			err = errors.New("interrupted")
		}
		return report, p.saveOnError(err)
	}
	f, err := os.Open(c.Export)
	if err != nil {
		return audit.Report{}, err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.IsDir() {
		return audit.VerifyArchive(s.Ctx, os.DirFS(c.Export), from)
	}
	return audit.Verify(f, from)
}
