package main

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// maxPolicy bounds a policy's text in bytes. The server accepts less.
const maxPolicy = 256 << 10

type policyCmd struct {
	Put     policyPutCmd     `cmd:"" help:"Store a policy, written in Cedar."`
	List    policyListCmd    `cmd:"" help:"List all policies, including those that come with Hizo."`
	Get     policyGetCmd     `cmd:"" help:"Print a policy's text."`
	Delete  policyDeleteCmd  `cmd:"" help:"Delete a policy."`
	Explain policyExplainCmd `cmd:"" help:"Show which policies allow or deny a request, and what is missing for it."`
	Who     policyWhoCmd     `cmd:"" help:"Show who can get a secret's value, why, and what would end it."`
}

type policyPutCmd struct {
	Name string `arg:"" help:"Name of the policy."`
	File string `arg:"" name:"@file" help:"File with the policy's text, as FILE or @FILE; - for standard input."`
}

// policyText reads FILE, @FILE, or standard input for "-".
func (s *session) policyText(file string) (string, error) {
	var text []byte
	var err error
	if file == "-" {
		text, err = s.stdinAll()
	} else {
		text, err = readFile(strings.TrimPrefix(file, "@"), maxPolicy)
	}
	if err != nil {
		return "", fmt.Errorf("policy text: %w", err)
	}
	return string(text), nil
}

func (c *policyPutCmd) Run(s *session, cl *client.Client) error {
	text, err := s.policyText(c.File)
	if err != nil {
		return err
	}
	p, err := cl.Policies().PutPolicy(s.ctx, &hizov1.PutPolicyRequest{Name: c.Name, Text: text})
	return s.showResult(p, err, policyTable(p))
}

func policyTable(all ...*hizov1.Policy) table {
	t := table{head: []string{"POLICY", "SHIPPED", "BY", "CREATED"}}
	for _, p := range all {
		t.add(p.GetName(), yesNo(p.GetShipped()), orDash(p.GetBy()), clock(p.GetCreatedUnix()))
	}
	return t
}

type policyListCmd struct{}

func (policyListCmd) Run(s *session, cl *client.Client) error {
	l, err := cl.Policies().ListPolicies(s.ctx, &hizov1.ListPoliciesRequest{})
	return s.showResult(l, err, policyTable(l.GetPolicies()...))
}

type policyGetCmd struct {
	Name string `arg:"" help:"Name of the policy."`
}

func (c *policyGetCmd) Run(s *session, cl *client.Client) error {
	p, err := cl.Policies().GetPolicy(s.ctx, &hizov1.GetPolicyRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return s.showText(p, strings.TrimSuffix(p.GetText(), "\n"))
}

type policyDeleteCmd struct {
	Name string `arg:"" help:"Name of the policy."`
	Yes  bool   `help:"Do not ask."`
}

func (c *policyDeleteCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm(fmt.Sprintf("Delete the policy %s?", c.Name), c.Yes); err != nil {
		return err
	}
	r, err := cl.Policies().DeletePolicy(s.ctx, &hizov1.DeletePolicyRequest{Name: c.Name})
	return s.showResult(r, err, pair("deleted", c.Name))
}

type policyExplainCmd struct {
	Principal string `arg:"" help:"user/NAME or workload/NAME."`
	Action    string `arg:"" help:"The action, such as reveal, inject or put."`
	Resource  string `arg:"" optional:"" help:"VAULT, VAULT/PATH, VAULT/PATH#FIELD or a reference (default: the whole system)."`
	Pipeline  string `placeholder:"VAULT/NAME" help:"Decide as for \"hizo run --pipeline\" with this pipeline."`
}

func (c *policyExplainCmd) Run(s *session, cl *client.Client) error {
	e, err := cl.Policies().Explain(s.ctx, &hizov1.ExplainRequest{Principal: c.Principal, Action: c.Action, Resource: c.Resource, Pipeline: c.Pipeline})
	if err != nil {
		return err
	}
	decision := "denied"
	if e.GetAllowed() {
		decision = "allowed"
	}
	t := pair("decision", decision)
	for i, list := range [][]string{e.GetPolicies(), e.GetErrors(), e.GetMissing(), e.GetOnly()} {
		for _, item := range list {
			t.add([]string{"decided by", "error", "missing", "only for"}[i], item)
		}
	}
	return s.show(e, t)
}
