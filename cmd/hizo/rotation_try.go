package main

import (
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type rotationTryCmd struct{ rotationOf }

func (c *rotationTryCmd) Run(s *session, cl *client.Client) error {
	found, err := cl.Rotations().Try(s.ctx, c.request())
	t := table{head: []string{"RESULT", "CHECK"}, rows: findingRows(found)}
	if err := s.showResult(found, err, t); err != nil || !wouldFail(found) {
		return err
	}
	return &rotationFailedError{fmt.Sprintf("the next rotation of %s would fail", c.Secret)}
}

// rehearse tries a rotation that has just been stored, and reports all that is not in order on standard error.
func (c rotationOf) rehearse(s *session, cl *client.Client) error {
	found, err := cl.Rotations().Try(s.ctx, c.request())
	if err != nil && s.ctx.Err() != nil {
		return fmt.Errorf("interrupted: the rotation is set, but not rehearsed: `hizo rotation try %s`", c.Secret)
	}
	if err != nil {
		s.note("warning: the rotation is set, but not rehearsed (%v): `hizo rotation try %s`", err, c.Secret)
	}
	for _, row := range findingRows(found) {
		if row[0] != "ok" {
			s.note("%s: %s", row[0], row[1])
		}
	}
	if wouldFail(found) {
		s.note("warning: the rotation is set, but it would fail: correct this, then check with `hizo rotation try %s`", c.Secret)
	}
	return nil
}

func findingRows(found *hizov1.TryRotationResponse) (rows [][]string) {
	for _, f := range found.GetFindings() {
		rows = append(rows, []string{f.GetResult(), f.GetText()})
	}
	if ms := found.GetGapMillis(); ms > 0 {
		rows = append(rows, []string{"gap", fmt.Sprintf("the account holds one value only: at each rotation, new logins fail for about %d ms, as measured now", ms)})
	}
	return rows
}

func wouldFail(found *hizov1.TryRotationResponse) bool {
	return slices.ContainsFunc(found.GetFindings(), func(f *hizov1.RotationFinding) bool { return f.GetResult() == "fails" })
}
