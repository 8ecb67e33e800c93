// Package vault implements `hizo vault`, which manages vaults, their keys and their shares.
package vault

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo vault`.
type Cmd struct {
	Create createCmd `cmd:"" help:"Create a vault, which has its own keys."`
	List   listCmd   `cmd:"" help:"List the vaults in which you have a role."`
	Set    setCmd    `cmd:"" help:"Set the maximum age of a vault's values."`
	Delete deleteCmd `cmd:"" help:"Delete an empty vault with its roles, shares and disabled workloads. Its name cannot be used again."`

	Delegate  delegateCmd  `cmd:"" help:"Let a vault have its own SecurityEngineers, or change its quota and allowlist."`
	Share     shareCmd     `cmd:"" help:"Let the jobs of another vault use secrets, lease roles or upstreams."`
	RotateKey rotateKeyCmd `cmd:"" name:"rotate-key" help:"Rotate a vault's key. Its data keys are re-encrypted in the background; values do not change."`
}

type createCmd struct {
	Name string `arg:"" help:"Name of the new vault."`
}

func (c *createCmd) Run(s *cli.Session, cl *client.Client) error {
	v, err := cl.Vaults().CreateVault(s.Ctx, &hizov1.CreateVaultRequest{Name: c.Name})
	return s.ShowResult(v, err, Table(v))
}

// Table formats vaults with one row each. The columns for delegation appear only if one of the
// vaults is delegated, and likewise that for the maximum age.
func Table(all ...*hizov1.Vault) cli.Table {
	t := cli.Table{Head: []string{"VAULT", "KEY GENERATION", "CREATED"}}
	if slices.ContainsFunc(all, func(v *hizov1.Vault) bool { return v.GetQuotaPercent() != 0 }) {
		t.Head = append(t.Head, "QUOTA", "ALLOW")
	}
	for _, v := range all {
		quota, allow := "-", "-"
		if v.GetQuotaPercent() != 0 {
			quota, allow = fmt.Sprint(v.GetQuotaPercent(), "%"), cmp.Or(strings.Join(v.GetAllow(), ", "), "nothing")
		}
		row := []string{v.GetName(), fmt.Sprint(v.GetKeyGeneration()), cli.FormatTime(v.GetCreatedUnix()), quota, allow}
		t.Add(row[:len(t.Head)]...)
	}
	if slices.ContainsFunc(all, func(v *hizov1.Vault) bool { return v.GetMaxAgeSeconds() != 0 }) {
		t.Head = append(t.Head, "MAX AGE")
		for i, v := range all {
			t.Rows[i] = append(t.Rows[i], cli.FormatDays(v.GetMaxAgeSeconds()))
		}
	}
	return t
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Vaults().ListVaults(s.Ctx, &hizov1.ListVaultsRequest{})
	return s.ShowResult(l, err, withUsage(Table(l.GetVaults()...), l.GetVaults()))
}

type setCmd struct {
	Name   string       `arg:"" name:"vault" help:"Name of the vault."`
	MaxAge cli.Duration `required:"" placeholder:"D" help:"Warn about fields that have not changed for this long, such as 90d, except in secrets with a rotation. 0s removes the limit."`
}

func (c *setCmd) Run(s *cli.Session, cl *client.Client) error {
	v, err := cl.Vaults().SetMaxAge(s.Ctx, &hizov1.SetMaxAgeRequest{Name: c.Name, MaxAgeSeconds: c.MaxAge.Seconds()})
	return s.ShowResult(v, err, Table(v))
}

type deleteCmd struct {
	Name string `arg:"" name:"vault" help:"Name of the vault."`
	Yes  bool   `help:"Skip the confirmation prompt."`
}

func (c *deleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the vault %s? Its name can never be used again.", c.Name),
		c.Yes); err != nil {
		return err
	}
	r, err := cl.Vaults().DeleteVault(s.Ctx, &hizov1.DeleteVaultRequest{Name: c.Name})
	return s.ShowResult(r, err, cli.Pair("deleted", c.Name))
}

type rotateKeyCmd struct {
	Name string `arg:"" name:"vault" help:"Name of the vault."`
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
