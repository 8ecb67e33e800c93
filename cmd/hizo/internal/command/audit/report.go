package audit

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/report"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type reportCmd struct {
	Vault string `arg:"" help:"Vault to report on."`
	cli.TimeRange
	Trust  string   `env:"HIZO_TRUST" type:"path" placeholder:"FILE" help:"The trust file that \"hizo cluster init\" wrote, to verify the log (HIZO_TRUST)."`
	Output []string `short:"o" sep:"none" placeholder:"FILE" help:"Write the report to this .html, .json or .csv file. Repeat for several formats."`
}

func (c *reportCmd) Run(s *cli.Session, cl *client.Client) error {
	for _, file := range c.Output {
		if report.Formats[filepath.Ext(file)] == nil {
			return cli.UsageError(errors.New("--output: the file name must end in .html, .json or .csv"))
		}
	}
	if c.Trust != "" { // a wrong path is the user's mistake, not a gap to write into the report
		if _, err := cli.ReadTrust(c.Trust); err != nil {
			return err
		}
	}
	r, err := report.Collect(s.Ctx, cl, report.Request{
		Vault: c.Vault, Since: int64(c.Since), Until: int64(c.Until),
		Verify: func() (audit.Report, error) { return c.verify(s) },
	})
	if errors.Is(err, report.ErrEmptyPeriod) {
		return cli.UsageError(fmt.Errorf("%w: --since must be in the past, and before --until", err))
	} else if err != nil {
		return err
	}
	for _, file := range c.Output {
		b, err := report.Formats[filepath.Ext(file)](r)
		if err == nil {
			err = cli.WritePrivate(file, b)
		}
		if err != nil {
			return err
		}
	}
	t := cli.Table{Head: []string{"SECTION", "DATA", "EXCEPTIONS", "SUMMARY"}}
	var missing []string
	for _, section := range r.Sections {
		t.Add(section.Title, string(section.Status), section.ExceptionsText(), section.Summary)
		for _, gap := range section.Gaps {
			s.Note("%s: %s", section.Title, gap)
		}
		if section.Status != report.Complete {
			missing = append(missing, section.ID)
		}
	}
	if len(c.Output) == 0 && s.Flags.Format == "table" {
		s.Note("this is only the summary: add -o report.html for the report")
	}
	if err := cmp.Or(s.ShowValue(r, t), r.Invalid); err != nil || len(missing) == 0 {
		return err
	}
	return fmt.Errorf("the report lacks data in these sections: %s", strings.Join(missing, ", "))
}

// verify verifies the live log as `hizo audit verify` does.
func (c *reportCmd) verify(s *cli.Session) (audit.Report, error) {
	v := &verifyCmd{Trust: c.Trust}
	from, err := v.initialState()
	if err != nil {
		return audit.Report{}, err
	}
	r, err := v.verify(s, from)
	if _, forged := errors.AsType[*audit.VerifyError](err); err != nil && !forged {
		return r, err
	}
	if err := cmp.Or(err, v.checkSignatures(r)); err != nil {
		return r, &report.VerifyFailure{Err: err}
	}
	return r, nil
}
