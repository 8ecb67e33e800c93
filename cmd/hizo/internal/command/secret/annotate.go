package secret

import (
	"errors"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type annotateCmd struct {
	Secret      cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Fields      []string       `arg:"" optional:"" name:"field" help:"Fields whose expiry date changes."`
	Expires     cli.Expiry     `xor:"expiry" placeholder:"DATE" help:"Expiry date of the fields, as a date (2027-06-30) or a duration from now (90d). It only causes warnings."`
	NoExpiry    bool           `xor:"expiry" help:"Remove the expiry date of the fields."`
	Owner       *string        `placeholder:"TEXT" help:"The person or team that renews the secret. It is stored unencrypted, and grants nothing."`
	Description *string        `placeholder:"TEXT" help:"What the secret is for, or how to renew it. It is stored unencrypted."`
}

// Validate checks the arguments before a connection is made.
func (c *annotateCmd) Validate() error {
	switch expiry := c.Expires != 0 || c.NoExpiry; {
	case expiry != (len(c.Fields) > 0):
		return errors.New("an expiry date belongs to a field: name fields together with --expires or --no-expiry")
	case !expiry && c.Owner == nil && c.Description == nil:
		return errors.New("nothing to change: pass --owner, --description, or fields with --expires")
	}
	return nil
}

func (c *annotateCmd) Run(s *cli.Session, cl *client.Client) error {
	req := &hizov1.PutMetadataRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, MustExist: true, Owner: c.Owner, Description: c.Description,
		ExpiresUnix: map[string]int64{},
	}
	for _, field := range c.Fields {
		req.ExpiresUnix[field] = int64(c.Expires)
	}
	r, err := cl.Secrets().PutMetadata(s.Ctx, req)
	return s.ShowResult(r, err, cli.Pair("annotated", c.Secret.String()))
}
