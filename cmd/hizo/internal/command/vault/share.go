package vault

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type shareCmd struct {
	Add    shareAddCmd    `cmd:"" help:"Share with another vault. Its SecurityEngineers can then get the values through a job."`
	Remove shareRemoveCmd `cmd:"" help:"Revoke a share."`
	List   shareListCmd   `cmd:"" help:"List the shares that vaults give and receive."`
}

type shareArgs struct {
	Resource string `arg:"" name:"vault[/path]" help:"A secret (VAULT/PATH), lease role (hizo-lease://VAULT/ROLE), upstream (hizo-connect://VAULT/NAME), or whole vault (VAULT)."`
	With     string `required:"" placeholder:"VAULT" help:"The receiving vault."`
}

type shareAddCmd struct{ shareArgs }

func (c *shareAddCmd) Run(s *cli.Session, cl *client.Client) error {
	share, err := cl.Vaults().AddShare(s.Ctx, &hizov1.ShareRequest{Resource: c.Resource, With: c.With})
	return s.ShowResult(share, err, shareTable(share))
}

type shareRemoveCmd struct{ shareArgs }

func (c *shareRemoveCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Vaults().RemoveShare(s.Ctx, &hizov1.ShareRequest{Resource: c.Resource, With: c.With})
	if err != nil {
		return err
	}
	return s.ShowNote(r, "%s is no longer shared with %s; values that its jobs have received stay valid until you change them",
		c.Resource, c.With)
}

type shareListCmd struct {
	Vault string `arg:"" optional:"" help:"List only the shares that this vault gives or receives."`
}

func (c *shareListCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Vaults().ListShares(s.Ctx, &hizov1.ListSharesRequest{Vault: c.Vault})
	return s.ShowResult(l, err, shareTable(l.GetShares()...))
}

func shareTable(all ...*hizov1.Share) cli.Table {
	t := cli.Table{Head: []string{"RESOURCE", "WITH", "BY", "SINCE"}}
	for _, share := range all {
		t.Add(share.GetResource(), share.GetWith(), share.GetBy(), cli.FormatTime(share.GetCreatedUnix()))
	}
	return t
}
