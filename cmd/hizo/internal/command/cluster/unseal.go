package cluster

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/keyshare"
)

type unsealCmd struct{ keyshare.Flags }

// Run submits the unseal shares to the first reachable node. Each node collects shares in its own
// memory, so all key holders must submit their shares to the same node.
func (c *unsealCmd) Run(s *cli.Session) error {
	return c.Submit(s, func(all *client.Client, shares [][]byte) error { return c.unseal(s, all, shares) })
}

func (c *unsealCmd) unseal(s *cli.Session, all *client.Client, shares [][]byte) error {
	for i, addr := range all.Addrs() {
		one, err := all.Node(addr)
		if err != nil {
			return err
		}
		err = c.enter(s, one, addr, shares)
		one.Close()
		if client.IsReason(err, client.ReasonUnreachable) && i < len(all.Addrs())-1 {
			s.Note("%v; trying the next node", err)
			continue
		}
		return err
	}
	return nil
}

// enter submits shares to one node until the node is unsealed or all shares are submitted.
func (c *unsealCmd) enter(s *cli.Session, one *client.Client, addr string, shares [][]byte) error {
	for i, share := range shares {
		p, err := one.Cluster().Unseal(s.Ctx, &hizov1.UnsealRequest{Share: string(share)})
		if err != nil {
			return err
		}
		if i < len(shares)-1 && p.GetSealed() {
			continue
		}
		t := cli.Table{Rows: [][]string{{"node", addr}, {"sealed", cli.YesNo(p.GetSealed())}}}
		if p.GetSealed() {
			t.Add("shares", fmt.Sprintf("%d of %d", p.GetHave(), p.GetNeed()))
			s.Note("the next key holder has to enter their share at the same node: --addrs %s", addr)
		}
		return s.Show(p, t)
	}
	return nil
}
