package secret

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type setCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Fields  []string       `arg:"" sep:"none" name:"field" help:"Fields to set. FIELD prompts for the value. FIELD=- reads standard input. FIELD=@FILE reads a file. FIELD= sets an empty value. FIELD=VALUE sets the value directly and exposes it in your shell history."`
	Cas     *uint32        `placeholder:"N" help:"Store only if the current version is N."`
	Expires cli.Expiry     `placeholder:"DATE" help:"Expiry date of these fields, as a date (2027-06-30) or a duration from now (90d). It only causes warnings."`
}

func (c *setCmd) Run(s *cli.Session, cl *client.Client) error {
	fields, err := readFields(s, c.Fields)
	defer wipeFields(fields)
	if err != nil {
		return err
	}
	put, err := cl.Secrets().Update(s.Ctx, &hizov1.UpdateRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Set: fields, Cas: c.Cas, ExpiresUnix: int64(c.Expires),
	})
	return showStored(s, c.Secret, put, err)
}
