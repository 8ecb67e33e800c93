package upstream

import (
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/leases"
	"github.com/hizo/hizo/api/client/upstreams"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
)

// checkTimeout is the timeout for the test login to an upstream server.
const checkTimeout = 30 * time.Second

type checkCmd struct{ upstreamOf }

type upstreamFinding struct {
	Result string `json:"result"` // "ok" or "warning"
	Text   string `json:"text"`
}

// Run tests the login to the upstream server, as the credential proxy would. It connects from this
// machine, so the cluster's nodes do not need to reach the server.
func (c *checkCmd) Run(s *cli.Session, cl *client.Client) error {
	launch.HardenProcess()
	h := upstreams.NewCheck(cl, c.Upstream.Upstream)
	r, err := h.Fetch(s.Ctx)
	if err != nil {
		return err
	}
	defer r.Wipe()
	p, err := proxy.New(r.Kind, r.Options)
	if err != nil {
		return err
	}
	if r.LeaseRole != "" {
		role, err := name.ParseLeaseRole(r.LeaseRole)
		if err != nil {
			return err
		}
		set, err := leases.Issue(s.Ctx, h.Leases(), "hizo upstream check", []name.LeaseReference{{LeaseRole: role}})
		if err != nil {
			return err
		}
		defer func() {
			if err := set.Close(context.WithoutCancel(s.Ctx)); err != nil {
				s.Note("warning: the user of this check stays until its lease expires: %v", err)
			}
		}()
		for _, field := range []string{name.LeaseUsername, name.LeasePassword} {
			r.Fields[field], _ = set.Value(name.LeaseReference{LeaseRole: role, Field: field})
		}
	}
	ctx, cancel := context.WithTimeout(s.Ctx, checkTimeout)
	defer cancel()
	found, err := p.Check(ctx, r.Fields)
	if err != nil {
		return fmt.Errorf("this machine could not log in at the upstream %s: %s", c.Upstream,
			display.Printable(err.Error()))
	}
	if r.LeaseRole != "" {
		found = append(found, proxy.Finding{
			Text: "Each broker gets a user of its own, so a password that a job sets ends with the lease.",
		})
	}
	list, t := []upstreamFinding{}, cli.Table{Head: []string{"RESULT", "CHECK"}}
	for _, f := range found {
		result := "ok"
		if f.Warning {
			result = "warning"
		}
		list = append(list, upstreamFinding{result, f.Text})
		t.Add(result, f.Text)
	}
	return s.ShowValue(list, t)
}
