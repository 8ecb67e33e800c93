package operator

import (
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/keyshare"
)

type approveAccessCmd struct {
	ID      string `arg:"" help:"Request ID printed by \"hizo cluster recover-access\". Get it from the person who ran that command."`
	LinkFor string `placeholder:"USER" help:"Approve this user's link from \"hizo user link USER --by-key-holders\" instead of creating a SecurityEngineer."`
	keyshare.Flags
}

func (c *approveAccessCmd) Run(s *cli.Session) error {
	hash, err := hex.DecodeString(c.ID)
	if err != nil || len(hash) != 32 {
		return fmt.Errorf("%q is not an ID from `hizo cluster recover-access`: it has 64 hex digits", c.ID)
	}
	var p *hizov1.ApproveAccessResponse
	if err := c.Submit(s, func(cl *client.Client, shares [][]byte) (err error) {
		for _, share := range shares {
			req := &hizov1.ApproveAccessRequest{CodeHash: hash, Share: string(share), LinkFor: c.LinkFor}
			if p, err = cl.Cluster().ApproveAccess(s.Ctx, req); err != nil {
				break
			}
		}
		return err
	}); err != nil {
		return err
	}
	t := cli.Pair("approvals", fmt.Sprintf("%d of %d", p.GetHave(), p.GetNeed()))
	if p.GetExpiresUnix() > 0 {
		t.Add("code works until", cli.FormatTime(p.GetExpiresUnix()))
	}
	if n := p.GetOthers(); n > 0 {
		s.Note("warning: %d other key holders approved another id: compare the ids", n)
	}
	return s.Show(p, t)
}
