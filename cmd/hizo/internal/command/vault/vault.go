// Package vault implements `hizo vault`, which manages vaults and their keys.
package vault

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo vault`.
type Cmd struct {
	Create createCmd `cmd:"" help:"Create a vault, which has its own keys."`
	List   listCmd   `cmd:"" help:"List vaults."`

	RotateKey rotateKeyCmd `cmd:"" name:"rotate-key" help:"Rotate a vault's key. Its data keys are re-encrypted in the background; values do not change."`
}

type createCmd struct {
	Name string `arg:"" help:"Name of the new vault."`
}

func (c *createCmd) Run(s *cli.Session, cl *client.Client) error {
	v, err := cl.Vaults().CreateVault(s.Ctx, &hizov1.CreateVaultRequest{Name: c.Name})
	return s.ShowResult(v, err, Table(v))
}

// Table formats vaults with one row each.
func Table(all ...*hizov1.Vault) cli.Table {
	t := cli.Table{Head: []string{"VAULT", "KEY GENERATION", "CREATED"}}
	for _, v := range all {
		t.Add(v.GetName(), fmt.Sprint(v.GetKeyGeneration()), cli.FormatTime(v.GetCreatedUnix()))
	}
	return t
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Vaults().ListVaults(s.Ctx, &hizov1.ListVaultsRequest{})
	return s.ShowResult(l, err, withUsage(Table(l.GetVaults()...), l.GetVaults()))
}

type rotateKeyCmd struct {
	Name string `arg:"" help:"Name of the vault."`
}

func (c *rotateKeyCmd) Run(s *cli.Session, cl *client.Client) error {
	v, err := cl.Keys().RotateVault(s.Ctx, &hizov1.RotateVaultRequest{Vault: c.Name})
	if err != nil {
		return err
	}
	s.Note("new values use key generation %d; `hizo cluster schedule list` shows how many data keys are still under older ones", v.GetKeyGeneration())
	return s.Show(v, cli.Table{
		Rows: [][]string{{"vault", v.GetVault()}, {"key generation", fmt.Sprint(v.GetKeyGeneration())}},
	})
}
