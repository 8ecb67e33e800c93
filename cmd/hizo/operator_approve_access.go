package main

import (
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type operatorApproveAccessCmd struct {
	ID      string `arg:"" help:"The id that \"hizo cluster recover-access\" showed. Ask the person who ran it."`
	LinkFor string `placeholder:"USER" help:"The id is from \"hizo user link USER --by-operators\". It lets no new SecurityEngineer in."`
	shareFlags
}

func (c *operatorApproveAccessCmd) Run(s *session) error {
	hash, err := hex.DecodeString(c.ID)
	if err != nil || len(hash) != 32 {
		return fmt.Errorf("%q is no id of `hizo cluster recover-access`: it has 64 hex digits", c.ID)
	}
	cfg, err := s.config() // without a token: the share is the proof
	if err != nil {
		return err
	}
	cl, err := client.New(cfg)
	if err != nil {
		return err
	}
	defer cl.Close()
	shares, err := c.shares(s)
	defer func() {
		for _, share := range shares {
			clear(share)
		}
	}()
	if err != nil {
		return err
	}
	var p *hizov1.ApproveAccessResponse
	for _, share := range shares {
		if p, err = cl.Cluster().ApproveAccess(s.ctx, &hizov1.ApproveAccessRequest{CodeHash: hash, Share: string(share), LinkFor: c.LinkFor}); err != nil {
			return err
		}
	}
	t := pair("approvals", fmt.Sprintf("%d of %d", p.GetHave(), p.GetNeed()))
	if p.GetExpiresUnix() > 0 {
		t.add("code works until", clock(p.GetExpiresUnix()))
	}
	if n := p.GetOthers(); n > 0 {
		s.note("warning: %d other operators approved another id: compare the ids", n)
	}
	return s.show(p, t)
}
