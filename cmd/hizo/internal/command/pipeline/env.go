package pipeline

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type envCmd struct {
	Set   envSetCmd   `cmd:"" help:"Add variables to a pipeline, or change them. Only SecurityEngineers can add one."`
	Unset envUnsetCmd `cmd:"" help:"Remove variables from a pipeline."`
}

type envSetCmd struct {
	pipelineOf
	Variable []string `arg:"" sep:"none" name:"variable" help:"NAME=hizo://VAULT/PATH#FIELD injects a field of a secret, which only SecurityEngineers can grant. So does a template with such references in braces. NAME=hizo-connect://VAULT/NAME grants an upstream. NAME=encrypted expects an encrypted variable in the job's own configuration. NAME=hizo:v1:... stores this encrypted variable in the pipeline. NAME=@FILE reads one of these from a file. 'hizo://VAULT/PATH#*' without a name injects all fields under their own names, including those added later."`

	AllowReserved bool `help:"Allow the references named here to set PATH, HOME, LD_* and other variables that control which code runs. It does not apply to the fields of #*."`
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
