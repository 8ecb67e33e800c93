package main

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

type pipelineAllowCmd struct {
	pipelineOf
	User []string `arg:"" help:"The people, as user/NAME."`
}

func (c *pipelineAllowCmd) Run(s *session, cl *client.Client) error {
	p, err := cl.Pipelines().SetUsers(s.ctx, &hizov1.SetUsersRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Users: c.User})
	if err == nil {
		s.note("%s may now use `hizo run --pipeline %s -- COMMAND`. The command can print the values that it gets.", strings.Join(c.User, ", "), c.Pipeline)
		s.noteAllFields(p.GetVariables())
	}
	return s.showPipeline(p, err)
}

// noteAllFields tells the author of a grant which references will give more than they do today.
func (s *session) noteAllFields(variables []*hizov1.PipelineVariable) {
	for _, v := range variables {
		if ref, _ := name.ParseGrant(v.GetReference()); ref.Field == name.AllFields && ref.Version == 0 {
			s.note("Runs get all fields of %s, also those that are added later. Names such as PATH are left out.", ref.Resource)
		}
	}
}

// pipelineFlag is --pipeline of a run, with or without VAULT/NAME.
type pipelineFlag struct {
	given bool
	name  string
}

// Decode implements kong.MapperValue.
func (f *pipelineFlag) Decode(ctx *kong.DecodeContext) error {
	f.given = true
	if next := ctx.Scan.Peek(); next.IsEOL() || next.Type != kong.FlagValueToken && strings.HasPrefix(next.String(), "-") {
		return nil
	}
	f.name = ctx.Scan.Pop().String()
	if _, err := name.ParsePipeline(f.name); err != nil {
		return fmt.Errorf("%w (a command stands after --)", err)
	}
	return nil
}
