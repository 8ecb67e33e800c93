// Package policy implements `hizo policy`, which stores and explains access policies.
package policy

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo policy`.
type Cmd struct {
	Put     putCmd     `cmd:"" help:"Store a policy, written in Cedar."`
	List    listCmd    `cmd:"" help:"List all policies, including the built-in ones."`
	Show    showCmd    `cmd:"" help:"Print a policy's text."`
	Delete  deleteCmd  `cmd:"" help:"Delete a policy."`
	Explain explainCmd `cmd:"" help:"Show which policies allow or deny a request, and which permissions are missing."`
	Who     whoCmd     `cmd:"" help:"Show who can get a secret's value, why, and how to revoke that access."`
}

type putCmd struct {
	Name string `arg:"" help:"Name of the policy."`
	File string `arg:"" name:"@file" help:"Policy file, as FILE or @FILE. Use - for standard input."`
}

// policyText reads a policy from the named file, or from standard input if the name is "-". A
// leading "@" in the name is ignored.
func policyText(s *cli.Session, file string) (string, error) {
	var text []byte
	var err error
	if file == "-" {
		text, err = s.ReadStdin()
	} else {
		text, err = cli.ReadFile(strings.TrimPrefix(file, "@"), cli.MaxPolicy)
	}
	if err != nil {
		return "", fmt.Errorf("policy text: %w", err)
	}
	return string(text), nil
}

func (c *putCmd) Run(s *cli.Session, cl *client.Client) error {
	text, err := policyText(s, c.File)
	if err != nil {
		return err
	}
	p, err := cl.Policies().PutPolicy(s.Ctx, &hizov1.PutPolicyRequest{Name: c.Name, Text: text})
	for _, warning := range p.GetWarnings() {
		s.Note("warning: %s", warning)
	}
	return s.ShowResult(p, err, policyTable(p))
}

func policyTable(all ...*hizov1.Policy) cli.Table {
	t := cli.Table{Head: []string{"POLICY", "SHIPPED", "BY", "CREATED"}}
	for _, p := range all {
		t.Add(p.GetName(), cli.YesNo(p.GetShipped()), cli.OrDash(p.GetBy()), cli.FormatTime(p.GetCreatedUnix()))
	}
	return t
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Policies().ListPolicies(s.Ctx, &hizov1.ListPoliciesRequest{})
	return s.ShowResult(l, err, policyTable(l.GetPolicies()...))
}

type showCmd struct {
	Name string `arg:"" help:"Name of the policy."`
}

func (c *showCmd) Run(s *cli.Session, cl *client.Client) error {
	p, err := cl.Policies().GetPolicy(s.Ctx, &hizov1.GetPolicyRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return s.ShowText(p, strings.TrimSuffix(p.GetText(), "\n"))
}

type deleteCmd struct {
	Name string `arg:"" help:"Name of the policy."`
	Yes  bool   `help:"Skip the confirmation prompt."`
}

func (c *deleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the policy %s?", c.Name), c.Yes); err != nil {
		return err
	}
	r, err := cl.Policies().DeletePolicy(s.Ctx, &hizov1.DeletePolicyRequest{Name: c.Name})
	return s.ShowResult(r, err, cli.Pair("deleted", c.Name))
}

type explainCmd struct {
	Principal string `arg:"" help:"Identity that makes the request, as user/NAME or workload/VAULT/NAME."`
	Action    string `arg:"" help:"The action, such as reveal, inject or put."`
	Resource  string `arg:"" optional:"" help:"Resource to check, as VAULT, VAULT/PATH, VAULT/PATH#FIELD or a reference (default: the whole system)."`
	Pipeline  string `placeholder:"VAULT/NAME" help:"Evaluate the request as if it came from \"hizo run --pipeline\" with this pipeline."`
}

func (c *explainCmd) Run(s *cli.Session, cl *client.Client) error {
	e, err := cl.Policies().Explain(s.Ctx, &hizov1.ExplainRequest{
		Principal: c.Principal, Action: c.Action, Resource: c.Resource, Pipeline: c.Pipeline,
	})
	if err != nil {
		return err
	}
	decision := "denied"
	if e.GetAllowed() {
		decision = "allowed"
	}
	t := cli.Pair("decision", decision)
	for i, list := range [][]string{e.GetPolicies(), e.GetErrors(), e.GetMissing(), e.GetOnly()} {
		for _, item := range list {
			t.Add([]string{"decided by", "error", "missing", "only for"}[i], item)
		}
	}
	return s.Show(e, t)
}
