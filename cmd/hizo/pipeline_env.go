package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/seal"
)

type pipelineEnvCmd struct {
	List    pipelineEnvListCmd    `cmd:"" default:"1" help:"List the variables of all pipelines that no SecurityEngineer has confirmed."`
	Set     pipelineEnvSetCmd     `cmd:"" help:"Add variables to a pipeline, or change them. Only SecurityEngineers may add one."`
	Unset   pipelineEnvUnsetCmd   `cmd:"" help:"Remove variables from a pipeline."`
	Confirm pipelineEnvConfirmCmd `cmd:"" help:"Let PipelineOwners change the values of variables that were added before only SecurityEngineers could add them."`
}

type pipelineEnvListCmd struct{}

func (pipelineEnvListCmd) Run(s *session, cl *client.Client) error {
	all, err := allPipelines(s.ctx, cl, "")
	if err != nil {
		return err
	}
	type unconfirmed struct {
		Pipeline string `json:"pipeline"`
		Variable string `json:"variable"`
	}
	list, t := []unconfirmed{}, table{head: []string{"PIPELINE", "VARIABLE", "VALUE"}}
	for _, item := range all.GetItems() {
		if item.GetUnconfirmed() == 0 {
			continue
		}
		p, err := cl.Pipelines().GetPipeline(s.ctx, &hizov1.GetPipelineRequest{Vault: item.GetVault(), Name: item.GetName()})
		if err != nil {
			return err
		}
		for _, v := range p.GetVariables() {
			if v.GetUnconfirmed() {
				u := unconfirmed{Pipeline: p.GetVault() + "/" + p.GetName(), Variable: v.GetName()}
				list = append(list, u)
				t.add(u.Pipeline, u.Variable, variableText(v))
			}
		}
	}
	if len(list) == 0 {
		s.note("all variables of all pipelines are confirmed")
	} else {
		s.note("runs get these variables. Only a SecurityEngineer can change them until they are confirmed: hizo pipeline env confirm PIPELINE VARIABLE...")
	}
	return s.showValue(list, t)
}

type pipelineEnvSetCmd struct {
	pipelineOf
	Variable []string `arg:"" sep:"none" name:"variable" help:"NAME=hizo://VAULT/PATH#FIELD injects a field of a secret, which only SecurityEngineers may grant. So does a text with such references in braces. NAME=hizo-connect://VAULT/NAME grants an upstream. NAME=sealed expects a sealed value in the job's own configuration. NAME=hizo:v1:... stores this sealed value in the pipeline. NAME=@FILE reads one of these from a file. 'hizo://VAULT/PATH#*' without a name gives all fields under their names, also those added later."`

	AllowReserved bool `help:"Allow the references named here to set PATH, HOME, LD_* and other variables that decide what runs. It does not hold for the fields of #*."`
}

func (c *pipelineEnvSetCmd) Run(s *session, cl *client.Client) error {
	req := &hizov1.SetVariablesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, AllowReserved: c.AllowReserved}
	for _, arg := range c.Variable {
		v, err := pipelineVariable(arg)
		if err != nil {
			return err
		}
		req.Set = append(req.Set, v)
	}
	p, err := cl.Pipelines().SetVariables(s.ctx, req)
	if err == nil {
		s.noteAllFields(req.GetSet())
	}
	return s.showPipeline(p, err)
}

// pipelineVariable reads NAME=REFERENCE, NAME=sealed or NAME=hizo:v1:…. It refuses a plain value and does not repeat it in
// the error, because the value may be a secret.
func pipelineVariable(arg string) (*hizov1.PipelineVariable, error) {
	if name.IsAllFields(arg) {
		return &hizov1.PipelineVariable{Name: name.AllFields, Reference: arg}, nil
	}
	n, value, ok := strings.Cut(arg, "=")
	if !ok {
		return nil, errors.New("write a variable as NAME=hizo://VAULT/PATH#FIELD, NAME=sealed, NAME=hizo:v1:… or NAME=@FILE")
	}
	if _, err := name.Variable(n); err != nil {
		return nil, err
	}
	if path, ok := strings.CutPrefix(value, "@"); ok {
		text, err := readFile(path, int64(seal.MaxText+2))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", n, err)
		}
		value = string(trimNewline(text))
	}
	v := &hizov1.PipelineVariable{Name: n}
	switch scheme, _, isReference := strings.Cut(value, "://"); {
	case value == "sealed":
	case seal.Is(value):
		if _, err := seal.Parse(value); err != nil {
			return nil, fmt.Errorf("%s: %w", n, err)
		}
		v.Seal = value
	case isReference && strings.HasPrefix(scheme, "hizo"), name.IsComposition(value):
		v.Reference = value
	default:
		return nil, fmt.Errorf("the value of %s is neither a reference (hizo://VAULT/PATH#FIELD), nor a sealed value, nor the word \"sealed\": encrypt a plain value with `hizo seal`, or store it with `hizo secret put`", n)
	}
	return v, nil
}

type pipelineEnvUnsetCmd struct {
	pipelineOf
	Variable []string `arg:"" name:"name" help:"Names of the variables, or 'hizo://VAULT/PATH#*'."`
}

func (c *pipelineEnvUnsetCmd) Run(s *session, cl *client.Client) error {
	return s.showPipeline(cl.Pipelines().SetVariables(s.ctx, &hizov1.SetVariablesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Unset: c.Variable}))
}

type pipelineEnvConfirmCmd struct {
	pipelineOf
	Variable []string `arg:"" name:"name" help:"Names of the variables."`
}

func (c *pipelineEnvConfirmCmd) Run(s *session, cl *client.Client) error {
	return s.showPipeline(cl.Pipelines().SetVariables(s.ctx, &hizov1.SetVariablesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Confirm: c.Variable}))
}
