package rotation

import (
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type testCmd struct{ rotationOf }

func (c *testCmd) Run(s *cli.Session, cl *client.Client) error {
	found, err := cl.Rotations().DryRun(s.Ctx, c.request())
	return showFindings(s, found, err, fmt.Sprintf("the next rotation of %s would fail", c.Secret))
}

// showFindings prints the result of a dry run. If a check failed, it returns an error with the text
// `failure`.
func showFindings(s *cli.Session, found *hizov1.DryRunRotationResponse, err error, failure string) error {
	t := cli.Table{Head: []string{"RESULT", "CHECK"}, Rows: findingRows(found)}
	if err := s.ShowResult(found, err, t); err != nil || !wouldFail(found) {
		return err
	}
	return &cli.RotationFailedError{Text: failure}
}

// dryRun tests a rotation whose settings have just been saved, and prints any problems on standard
// error.
func (c rotationOf) dryRun(s *cli.Session, cl *client.Client) error {
	found, err := cl.Rotations().DryRun(s.Ctx, c.request())
	if err != nil && s.Ctx.Err() != nil {
		return fmt.Errorf("interrupted: the rotation is set, but not tested: `hizo rotation test %s`", c.Secret)
	}
	if err != nil {
		s.Note("warning: the rotation is set, but not tested (%v): `hizo rotation test %s`", err, c.Secret)
	}
	for _, row := range findingRows(found) {
		if row[0] != "ok" {
			s.Note("%s: %s", row[0], row[1])
		}
	}
	if wouldFail(found) {
		s.Note("warning: the rotation is set, but it would fail: correct this, then check with `hizo rotation test %s`",
			c.Secret)
	}
	return nil
}

func findingRows(found *hizov1.DryRunRotationResponse) (rows [][]string) {
	for _, f := range found.GetFindings() {
		rows = append(rows, []string{f.GetResult(), f.GetText()})
	}
	if ms := found.GetGapMillis(); ms > 0 {
		rows = append(rows, []string{
			"gap", fmt.Sprintf(
				"the account holds one value only: at each rotation, new logins fail for about %d ms, as measured now",
				ms),
		})
	}
	return rows
}

func wouldFail(found *hizov1.DryRunRotationResponse) bool {
	return slices.ContainsFunc(found.GetFindings(), func(f *hizov1.RotationFinding) bool {
		return f.GetResult() == "fails"
	})
}
