package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/seal"
)

type pipelineCmd struct {
	Create   pipelineCreateCmd   `cmd:"" help:"Create a pipeline, which has its own key for sealed values."`
	List     pipelineListCmd     `cmd:"" help:"List pipelines."`
	Show     pipelineShowCmd     `cmd:"" help:"Show a pipeline's workloads, people, variables and keys."`
	Check    pipelineCheckCmd    `cmd:"" help:"Show what the next run would get, and why runs were refused. The exit code is 2 if a run would be refused."`
	Delete   pipelineDeleteCmd   `cmd:"" help:"Delete a pipeline with its variables and keys."`
	Identity pipelineIdentityCmd `cmd:"" help:"Set which workloads run a pipeline."`
	Allow    pipelineAllowCmd    `cmd:"" help:"Let people run a pipeline under their own login."`
	Disallow pipelineDisallowCmd `cmd:"" help:"Stop people from running a pipeline, and end the leases of their runs."`
	Env      pipelineEnvCmd      `cmd:"" help:"Set which variables a run gets, and list those that no SecurityEngineer has confirmed."`
	Set      pipelineSetCmd      `cmd:"" help:"Set how long \"hizo agent\" may keep the values, for times when the cluster can't be reached."`
	Key      pipelineKeyCmd      `cmd:"" help:"Print the public key that values are sealed to, or replace it."`
	Revoke   pipelineRevokeCmd   `cmd:"" name:"revoke-seal" help:"Revoke a sealed value, so that no run gets it any more."`
}

// pipelineOf is the pipeline that a command is about.
type pipelineOf struct {
	Pipeline pipelineName `arg:"" name:"vault/name" help:"The pipeline."`
}

// showPipeline shows the pipeline that a call returned, or returns the call's error.
func (s *session) showPipeline(p *hizov1.Pipeline, err error) error {
	return s.showResult(p, err, pipelineTable(p))
}

func pipelineTable(p *hizov1.Pipeline) table {
	t := table{}
	t.add("pipeline", p.GetVault()+"/"+p.GetName())
	for _, id := range slices.Concat(p.GetIdentities(), p.GetUsers()) {
		t.add("run by", id)
	}
	for _, v := range p.GetVariables() {
		text := v.GetName() + "=" + variableText(v)
		if v.GetName() == name.AllFields {
			text = v.GetReference() + " (all fields)"
		}
		if v.GetUnconfirmed() {
			text += " (not confirmed)"
		}
		t.add("variable", text)
	}
	for _, a := range slices.Sorted(maps.Keys(p.GetAudiences())) {
		t.add("ID tokens for", a+", lasting "+lasting(int64(p.GetAudiences()[a])))
	}
	for i, k := range p.GetKeys() {
		until := "current"
		if i < len(p.GetKeys())-1 {
			until = "can decrypt until " + clock(k.GetUntilUnix())
		}
		t.add("key", k.GetId()+" of "+clock(k.GetCreatedUnix())+", "+until)
	}
	if n := p.GetOfflineSeconds(); n > 0 {
		t.add("offline for", lasting(int64(n)))
	}
	if n := p.GetRevokedSeals(); n > 0 {
		t.add("revoked sealed values", fmt.Sprint(n))
	}
	return t
}

// variableText shows where the value of a variable comes from. A sealed value is described, because its text is long.
func variableText(v *hizov1.PipelineVariable) string {
	switch {
	case v.GetReference() != "":
		return v.GetReference()
	case v.GetSeal() == "":
		return "sealed"
	}
	sealed, err := seal.Parse(v.GetSeal())
	if err != nil {
		return "sealed, kept here, not readable"
	}
	return fmt.Sprintf("sealed, kept here, to key %x until %s", sealed.KeyID, clock(sealed.Expires))
}

type pipelineCreateCmd struct {
	pipelineOf
	Identity []string `placeholder:"WORKLOAD" help:"Workloads that run the pipeline. A workload runs one pipeline at most. Only SecurityEngineers may use this flag."`
}

func (c *pipelineCreateCmd) Run(s *session, cl *client.Client) error {
	return s.showPipeline(cl.Pipelines().CreatePipeline(s.ctx, &hizov1.CreatePipelineRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Identities: c.Identity}))
}

type pipelineListCmd struct {
	Vault string `arg:"" optional:"" help:"Only pipelines of this vault."`
}

func (c *pipelineListCmd) Run(s *session, cl *client.Client) error {
	all, err := allPipelines(s.ctx, cl, c.Vault)
	if err != nil {
		return err
	}
	t := table{head: []string{"PIPELINE", "RUN BY", "VARIABLES", "CREATED"}}
	for _, i := range all.GetItems() {
		t.add(i.GetVault()+"/"+i.GetName(), fmt.Sprint(i.GetIdentities()), fmt.Sprint(i.GetVariables()), clock(i.GetCreatedUnix()))
	}
	return s.show(all, t)
}

// allPipelines returns all pipelines of a vault, or of all vaults if vault is empty.
func allPipelines(ctx context.Context, cl *client.Client, vault string) (*hizov1.ListPipelinesResponse, error) {
	all := &hizov1.ListPipelinesResponse{}
	for after := ""; ; {
		page, err := cl.Pipelines().ListPipelines(ctx, &hizov1.ListPipelinesRequest{Vault: vault, After: after})
		if err != nil {
			return nil, err
		}
		all.Items = append(all.Items, page.GetItems()...)
		if !page.GetMore() || len(page.GetItems()) == 0 {
			return all, nil
		}
		last := page.GetItems()[len(page.GetItems())-1]
		after = last.GetVault() + "/" + last.GetName()
	}
}

type pipelineShowCmd struct{ pipelineOf }

func (c *pipelineShowCmd) Run(s *session, cl *client.Client) error {
	return s.showPipeline(cl.Pipelines().GetPipeline(s.ctx, &hizov1.GetPipelineRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name}))
}

type pipelineDeleteCmd struct {
	pipelineOf
	Yes bool `help:"Do not ask."`
}

func (c *pipelineDeleteCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm(fmt.Sprintf("Delete the pipeline %s? Nobody can decrypt the values that were sealed for it any more.", c.Pipeline), c.Yes); err != nil {
		return err
	}
	r, err := cl.Pipelines().DeletePipeline(s.ctx, &hizov1.DeletePipelineRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name})
	return s.showResult(r, err, pair("deleted", c.Pipeline.String()))
}

type pipelineIdentityCmd struct {
	Add    pipelineIdentityAddCmd    `cmd:"" help:"Let workloads run a pipeline."`
	Remove pipelineIdentityRemoveCmd `cmd:"" help:"Stop workloads from running a pipeline."`
}

type pipelineIdentityAddCmd struct {
	pipelineOf
	Workload []string `arg:"" help:"Workloads that will run the pipeline. A workload runs one pipeline at most."`
}

func (c *pipelineIdentityAddCmd) Run(s *session, cl *client.Client) error {
	p, err := cl.Pipelines().SetIdentities(s.ctx, &hizov1.SetIdentitiesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Add: c.Workload})
	s.noteAllFields(p.GetVariables())
	return s.showPipeline(p, err)
}

type pipelineIdentityRemoveCmd struct {
	pipelineOf
	Workload []string `arg:"" help:"Workloads that will no longer run the pipeline."`
}

func (c *pipelineIdentityRemoveCmd) Run(s *session, cl *client.Client) error {
	return s.showPipeline(cl.Pipelines().SetIdentities(s.ctx, &hizov1.SetIdentitiesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Remove: c.Workload}))
}

type pipelineSetCmd struct {
	pipelineOf
	Offline span `required:"" placeholder:"TIME" help:"How long \"hizo agent\" may keep the values on disk, encrypted, so that a run can start while the cluster can't be reached: 24h at most; 0s: not at all. Kept values stay usable for this time, even if access is revoked."`
}

func (c *pipelineSetCmd) Run(s *session, cl *client.Client) error {
	if c.Offline.seconds() > math.MaxUint32 {
		return errors.New("--offline is 24h at most")
	}
	return s.showPipeline(cl.Pipelines().SetOffline(s.ctx, &hizov1.SetOfflineRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Seconds: uint32(c.Offline.seconds())}))
}

type pipelineRevokeCmd struct {
	pipelineOf
	Seal string `arg:"" help:"The sealed value (hizo:v1:...), - for standard input, or its digest: the SHA-256 of its text in hex."`
}

func (c *pipelineRevokeCmd) Run(s *session, cl *client.Client) error {
	req := &hizov1.RevokeSealRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Seal: c.Seal}
	if c.Seal == "-" {
		text, err := s.stdinAll()
		if err != nil {
			return err
		}
		req.Seal = string(trimNewline(text))
	}
	if digest, err := hex.DecodeString(strings.TrimPrefix(req.GetSeal(), "seal:")); err == nil {
		req.Seal, req.Digest = "", digest
	}
	r, err := cl.Pipelines().RevokeSeal(s.ctx, req)
	return s.showResult(r, err, table{rows: [][]string{{"revoked", hex.EncodeToString(r.GetDigest())}, {"of", c.Pipeline.String()}}})
}
