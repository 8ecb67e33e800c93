package cluster

import (
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type autopilotCmd struct {
	Show autopilotShowCmd `cmd:"" default:"1" help:"Show when members become voters, and when unreachable members are removed."`
	Set  autopilotSetCmd  `cmd:"" help:"Change when members become voters, and when unreachable members are removed. Other settings are kept."`
}

type autopilotShowCmd struct{}

func (autopilotShowCmd) Run(s *cli.Session, cl *client.Client) error {
	m, err := cl.Cluster().GetMembership(s.Ctx, &hizov1.GetMembershipRequest{})
	return s.ShowResult(m, err, membershipTable(m))
}

type autopilotSetCmd struct {
	Stabilize    *time.Duration `placeholder:"TIME" help:"How long a member must stay up to date before it becomes a voter."`
	CleanUpAfter *time.Duration `placeholder:"TIME" help:"Remove members that have been unreachable for this long, or never for 0s (the default). At least three voters always remain. No member is removed while too few others are reachable."`
}

func (c *autopilotSetCmd) Run(s *cli.Session, cl *client.Client) error {
	if c.Stabilize == nil && c.CleanUpAfter == nil {
		return errors.New("nothing to change: pass --stabilize or --clean-up-after")
	}
	m, err := cl.Cluster().SetMembership(s.Ctx, &hizov1.SetMembershipRequest{
		StabilizeMs: milliseconds(c.Stabilize), CleanUpAfterMs: milliseconds(c.CleanUpAfter),
	})
	return s.ShowResult(m, err, membershipTable(m))
}

// milliseconds converts d to milliseconds. If d is nil it returns nil, which leaves the setting
// unchanged.
func milliseconds(d *time.Duration) *int64 {
	if d == nil {
		return nil
	}
	return new(d.Milliseconds())
}

func membershipTable(m *hizov1.MembershipSettings) cli.Table {
	cleanUp := "never"
	if m.GetCleanUpAfterMs() > 0 {
		cleanUp = fmt.Sprintf("members unreachable for %v", time.Duration(m.GetCleanUpAfterMs())*time.Millisecond)
	}
	stabilize := (time.Duration(m.GetStabilizeMs()) * time.Millisecond).String()
	if !m.GetSet() {
		stabilize += " (default; the first three voters do not wait)"
	}
	return cli.Table{Rows: [][]string{{"stabilize", stabilize}, {"clean up", cleanUp}}}
}
