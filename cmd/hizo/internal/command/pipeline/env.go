package pipeline

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type envCmd struct {
	Set   envSetCmd   `cmd:"" help:"Add or change a pipeline's variables. Only SecurityEngineers can add variables."`
	Unset envUnsetCmd `cmd:"" help:"Remove variables from a pipeline."`
}

type envSetCmd struct {
	pipelineOf
	Variable []string `arg:"" sep:"none" name:"variable" help:"Variables to set. NAME=hizo://VAULT/PATH#FIELD injects a field of a secret, as does a template with such references in braces. Only SecurityEngineers can grant a field. NAME=hizo-connect://VAULT/NAME grants access to an upstream. NAME=encrypted expects an encrypted variable in the job's own configuration. NAME=hizo:v1:... stores an encrypted variable in the pipeline. NAME=@FILE reads any of these forms from a file. 'hizo://VAULT/PATH#*' without a name injects all fields under their own names, including fields added later."`

	AllowReserved bool `help:"Allow these references to set PATH, HOME, LD_* and other variables that control which code runs. Does not apply to fields injected with #*."`
}

func (c *envSetCmd) Run(s *cli.Session, cl *client.Client) error {
	req := &hizov1.SetVariablesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, AllowReserved: c.AllowReserved}
	for _, arg := range c.Variable {
		v, err := cli.ParsePipelineVariable(arg)
		if err != nil {
			return err
		}
		req.Set = append(req.Set, v)
	}
	p, err := cl.Pipelines().SetVariables(s.Ctx, req)
	if err == nil {
		noteAllFields(s, req.GetSet())
	}
	return showPipeline(s, p, err)
}

type envUnsetCmd struct {
	pipelineOf
	Variable []string `arg:"" name:"name" help:"Names of the variables, or 'hizo://VAULT/PATH#*'."`
}

func (c *envUnsetCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Pipelines().SetVariables(s.Ctx, &hizov1.SetVariablesRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Unset: c.Variable,
	})
	return showPipeline(s, resp, err)
}
