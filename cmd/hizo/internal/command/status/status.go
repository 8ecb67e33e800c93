// Package status implements `hizo status`, which lists what needs attention.
package status

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo status`.
type Cmd struct{}

func (Cmd) Run(s *cli.Session, cl *client.Client) error {
	now, err := cl.Overview().GetOverview(s.Ctx, &hizov1.GetOverviewRequest{})
	if err != nil {
		return err
	}
	t := cli.Table{Head: []string{"KIND", "NAME", "SINCE", "WHAT", "SEE"}}
	for _, item := range now.GetItems() {
		t.Add(item.GetKind(), cli.OrDash(item.GetName()), cli.FormatTime(item.GetSinceUnix()), item.GetText(),
			item.GetCommand())
	}
	if n := now.GetOmitted(); n > 0 {
		t.Add("-", "-", "-", fmt.Sprintf("At least %d more.", n), "-")
	}
	for _, kind := range now.GetUnavailable() {
		t.Add(kind, "-", "-", "This part could not be read.", "the leader's log")
	}
	if len(t.Rows) == 0 {
		return s.ShowNote(now, "Nothing needs attention.")
	}
	return s.Show(now, t)
}
