// Package pipeline implements `hizo pipeline`, which manages pipelines and their variables,
// including encrypted variables.
package pipeline

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo pipeline`.
type Cmd struct {
	Create    createCmd    `cmd:"" help:"Create a pipeline, which has its own key for encrypted variables."`
	List      listCmd      `cmd:"" help:"List pipelines."`
	Show      showCmd      `cmd:"" help:"Show a pipeline's workloads, users, variables and keys."`
	Check     checkCmd     `cmd:"" help:"Show what the next run would get, and why runs were denied. Exits with 2 if a run would be denied."`
	Delete    deleteCmd    `cmd:"" help:"Delete a pipeline with its variables and keys."`
	Allow     allowCmd     `cmd:"" help:"Let users, groups or workloads run a pipeline under their own login."`
	Disallow  disallowCmd  `cmd:"" help:"Stop users, groups or workloads from running a pipeline, and revoke the leases of their runs."`
	Env       envCmd       `cmd:"" help:"Set which variables a run gets."`
	Set       setCmd       `cmd:"" help:"Set how long \"hizo agent\" can cache the values for use while the cluster is unreachable."`
	Key       keyCmd       `cmd:"" help:"Print or rotate the public key used to encrypt variables."`
	Revoke    revokeCmd    `cmd:"" name:"revoke-encrypted" help:"Revoke an encrypted variable, so that runs no longer receive it."`
	Encrypt   encryptCmd   `cmd:"" help:"Encrypt a value for one variable of a pipeline, offline."`
	Reencrypt reencryptCmd `cmd:"" help:"Re-encrypt the variables in files with the newest keys of their pipelines."`
}

// pipelineOf is the argument that names a command's pipeline.
type pipelineOf struct {
	Pipeline cli.PipelineName `arg:"" name:"vault/name" help:"Name of the pipeline."`
}

// pipelineOrDefault is the argument of a command that only reads a pipeline.
type pipelineOrDefault struct {
	Pipeline cli.PipelineName `arg:"" optional:"" name:"vault/name" help:"Name of the pipeline (default: HIZO_PIPELINE, or that of .hizo.yaml)."`
}

func (c *pipelineOrDefault) get(s *cli.Session) (name.PipelineName, error) {
	if c.Pipeline.Name != "" {
		return c.Pipeline.PipelineName, nil
	}
	text, err := s.DefaultPipeline(false)
	if text == "" {
		return name.PipelineName{}, cmp.Or(err, errors.New("name a pipeline as VAULT/NAME: see `hizo pipeline list`"))
	}
	return name.ParsePipeline(text)
}

// showPipeline prints the pipeline that an RPC returned, or returns err if the RPC failed.
func showPipeline(s *cli.Session, p *hizov1.Pipeline, err error) error {
	return s.ShowResult(p, err, pipelineTable(p))
}

func pipelineTable(p *hizov1.Pipeline) cli.Table {
	t := cli.Table{}
	t.Add("pipeline", p.GetVault()+"/"+p.GetName())
	for _, id := range slices.Concat(p.GetIdentities(), p.GetUsers()) {
		t.Add("run by", id)
	}
	for _, v := range p.GetVariables() {
		text := v.GetName() + "=" + cli.VariableText(v)
		if v.GetName() == name.AllFields {
			text = v.GetReference() + " (all fields)"
		}
		t.Add("variable", text)
	}
	for _, a := range slices.Sorted(maps.Keys(p.GetAudiences())) {
		t.Add("ID tokens for", a+", lasting "+cli.FormatSeconds(int64(p.GetAudiences()[a])))
	}
	for i, k := range p.GetKeys() {
		until := "current"
		if i < len(p.GetKeys())-1 {
			until = "can decrypt until " + cli.FormatTime(k.GetUntilUnix())
		}
		t.Add("key", k.GetId()+" of "+cli.FormatTime(k.GetCreatedUnix())+", "+until)
	}
	if n := p.GetOfflineSeconds(); n > 0 {
		t.Add("offline for", cli.FormatSeconds(int64(n)))
	}
	if n := p.GetRevokedVariables(); n > 0 {
		t.Add("revoked encrypted variables", fmt.Sprint(n))
	}
	return t
}

type createCmd struct {
	pipelineOf
	Identity []string `placeholder:"WORKLOAD" help:"Workloads of the same vault that run the pipeline. A workload runs one pipeline at most. Only SecurityEngineers can use this flag."`
}

func (c *createCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Pipelines().CreatePipeline(s.Ctx, &hizov1.CreatePipelineRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Identities: c.Identity,
	})
	return showPipeline(s, resp, err)
}

type listCmd struct {
	Vault string `arg:"" optional:"" help:"List only the pipelines in this vault."`
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	all, err := cli.ListAllPipelines(s.Ctx, cl, c.Vault)
	if err != nil {
		return err
	}
	t := cli.Table{Head: []string{"PIPELINE", "WORKLOADS", "VARIABLES", "CREATED"}}
	for _, i := range all.GetItems() {
		t.Add(i.GetVault()+"/"+i.GetName(), fmt.Sprint(i.GetIdentities()), fmt.Sprint(i.GetVariables()),
			cli.FormatTime(i.GetCreatedUnix()))
	}
	return s.Show(all, t)
}

type showCmd struct{ pipelineOrDefault }

func (c *showCmd) Run(s *cli.Session, cl *client.Client) error {
	p, err := c.get(s)
	if err != nil {
		return err
	}
	resp, err := cl.Pipelines().GetPipeline(s.Ctx, &hizov1.GetPipelineRequest{Vault: p.Vault, Name: p.Name})
	return showPipeline(s, resp, err)
}

type deleteCmd struct {
	pipelineOf
	Yes bool `help:"Skip the confirmation prompt."`
}

func (c *deleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the pipeline %s? Its encrypted variables can never be decrypted again.",
		c.Pipeline), c.Yes); err != nil {
		return err
	}
	r, err := cl.Pipelines().DeletePipeline(s.Ctx, &hizov1.DeletePipelineRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name,
	})
	return s.ShowResult(r, err, cli.Pair("deleted", c.Pipeline.String()))
}

type setCmd struct {
	pipelineOf
	Offline cli.Duration `required:"" placeholder:"TIME" help:"How long \"hizo agent\" can cache encrypted values on disk, so that runs can start while the cluster is unreachable. The maximum is 24h, and 0s disables caching. Cached values stay usable for this time, even if access is revoked."`
}

func (c *setCmd) Run(s *cli.Session, cl *client.Client) error {
	if c.Offline.Seconds() > math.MaxUint32 {
		return errors.New("--offline is 24h at most")
	}
	resp, err := cl.Pipelines().SetOffline(s.Ctx, &hizov1.SetOfflineRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Seconds: uint32(c.Offline.Seconds()),
	})
	return showPipeline(s, resp, err)
}

type revokeCmd struct {
	pipelineOf
	Encrypted string `arg:"" help:"Encrypted variable to revoke (hizo:v1:...), or its ID from the audit log. Use - for standard input. All re-encrypted copies are also revoked."`
}

func (c *revokeCmd) Run(s *cli.Session, cl *client.Client) error {
	req := &hizov1.RevokeEncryptedVariableRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Encrypted: c.Encrypted,
	}
	if c.Encrypted == "-" {
		text, err := s.ReadStdin()
		if err != nil {
			return err
		}
		req.Encrypted = string(cli.TrimNewline(text))
	}
	if !encryptedvar.Is(req.GetEncrypted()) {
		req.Encrypted, req.Id = "", strings.TrimPrefix(req.GetEncrypted(), "id:")
	}
	r, err := cl.Pipelines().RevokeEncryptedVariable(s.Ctx, req)
	return s.ShowResult(r, err, cli.Table{
		Rows: [][]string{{"revoked", r.GetId()}, {"of", c.Pipeline.String()}},
	})
}
