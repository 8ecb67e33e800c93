package vault

import (
	"errors"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type delegateCmd struct {
	Name     string   `arg:"" name:"vault" help:"Name of the vault."`
	Quota    percent  `placeholder:"PERCENT" help:"The vault's part of each shared limit (initially 10%)."`
	Allow    []string `sep:"none" placeholder:"ENTRY" help:"Let the vault reach a network (10.7.0.0/16), HOST:PORT, command:NAME or audience:NAME. The allowlist starts empty."`
	Disallow []string `sep:"none" placeholder:"ENTRY" help:"Remove an entry from the allowlist."`
}

func (c *delegateCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Vaults().Delegate(s.Ctx, &hizov1.DelegateRequest{
		Name: c.Name, QuotaPercent: uint32(c.Quota), Allow: c.Allow, Disallow: c.Disallow,
	})
	for _, warning := range r.GetWarnings() {
		s.Note("warning: %s", warning)
	}
	return s.ShowResult(r, err, Table(r.GetVault()))
}

// percent is a flag value from 1% to 100%. The percent sign is optional.
type percent uint32

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *percent) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(strings.TrimSuffix(string(text), "%"), 10, 32)
	if err != nil || n < 1 || n > 100 {
		return errors.New("must be a whole number from 1% to 100%")
	}
	*p = percent(n)
	return nil
}
