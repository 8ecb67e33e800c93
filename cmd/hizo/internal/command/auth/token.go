package auth

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type tokenCmd struct {
	Renew  tokenRenewCmd  `cmd:"" help:"Renew your token, up to the limit that \"hizo whoami\" shows."`
	Revoke tokenRevokeCmd `cmd:"" help:"Revoke all tokens of an identity immediately."`
}

type tokenRenewCmd struct {
	TTL cli.Duration `placeholder:"DURATION" help:"Requested lifetime of the token, counted from now. The server chooses the default and enforces a maximum."`
}

func (c *tokenRenewCmd) Run(s *cli.Session, cl *client.Client) error {
	return s.ShowLogin(cl.Auth().Renew(s.Ctx, &hizov1.RenewRequest{TtlSeconds: c.TTL.Seconds()}))
}

type tokenRevokeCmd struct {
	Principal string `arg:"" help:"Identity whose tokens to revoke, as user/NAME or workload/VAULT/NAME."`
}

func (c *tokenRevokeCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Identities().RevokeTokens(s.Ctx, &hizov1.RevokeTokensRequest{Principal: c.Principal})
	if err != nil {
		return err
	}
	return s.ShowNote(r, "every token of %s is revoked", c.Principal)
}
