package main

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type secretSetCmd struct {
	Secret secretName `arg:"" name:"vault/path" help:"The secret."`
	Fields []string   `arg:"" sep:"none" name:"field" help:"FIELD alone asks for the value without showing it; FIELD=- reads standard input; FIELD=@FILE reads a file; FIELD= is an empty value; FIELD=VALUE takes the value from the command line, which your shell's history keeps."`
	Cas    *uint32    `placeholder:"N" help:"Store only if the current version is N."`
}

func (c *secretSetCmd) Run(s *session, cl *client.Client) error {
	fields, err := s.fields(c.Fields)
	defer wipeFields(fields)
	if err != nil {
		return err
	}
	put, err := cl.Secrets().Update(s.ctx, &hizov1.UpdateRequest{Vault: c.Secret.Vault, Path: c.Secret.Path, Set: fields, Cas: c.Cas})
	return s.showStored(c.Secret, put, err)
}
