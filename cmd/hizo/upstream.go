package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

type upstreamCmd struct {
	Put    upstreamPutCmd    `cmd:"" help:"Create or replace an upstream. Running brokers follow the change."`
	Check  upstreamCheckCmd  `cmd:"" help:"Log in from this machine, and say what a job could do to learn or replace the credential."`
	List   upstreamListCmd   `cmd:"" help:"List the upstreams of a vault."`
	Show   upstreamShowCmd   `cmd:"" help:"Show an upstream."`
	Delete upstreamDeleteCmd `cmd:"" help:"Delete an upstream. Its brokers stop making connections."`
}

type upstreamOf struct {
	Upstream upstreamName `arg:"" name:"vault/upstream" help:"Name of the upstream."`
}

func (c upstreamOf) request() *hizov1.UpstreamRequest {
	return &hizov1.UpstreamRequest{Vault: c.Upstream.Vault, Name: c.Upstream.Name}
}

type upstreamPutCmd struct {
	upstreamOf
	Kind      string   `required:"" placeholder:"KIND" help:"Kind of server: postgresql or http."`
	Secret    string   `placeholder:"VAULT/PATH" help:"The secret with which the broker logs in. With --lease-role it has only the client certificate."`
	LeaseRole string   `placeholder:"VAULT/ROLE" help:"The lease role that makes a user for each broker."`
	Option    []string `placeholder:"K=V" sep:"none" help:"An option of the server, such as host=db.example; K=@FILE reads a file; may be repeated."`
	Record    string   `default:"count" enum:"count,each" placeholder:"HOW" help:"count: record the number of connections every ten seconds. each: record each one before it opens."`
}

func (c *upstreamPutCmd) Run(s *session, cl *client.Client) error {
	options, err := parseOptions(c.Option)
	if err != nil {
		return err
	}
	put, err := cl.Upstreams().PutUpstream(s.ctx, &hizov1.PutUpstreamRequest{
		Vault: c.Upstream.Vault, Name: c.Upstream.Name, Kind: c.Kind, Options: options, Secret: c.Secret, LeaseRole: c.LeaseRole, RecordEach: c.Record == "each",
	})
	return s.showResult(put, err, upstreamTable(put))
}

func upstreamTable(u *hizov1.Upstream) table {
	t, record := table{}, "count"
	if u.GetRecordEach() {
		record = "each"
	}
	t.add("reference", name.ConnectScheme+u.GetVault()+"/"+u.GetName())
	t.add("kind", u.GetKind())
	t.addOptions(u.GetOptions())
	t.add("secret", orDash(u.GetSecret()))
	t.add("lease role", orDash(u.GetLeaseRole()))
	t.add("record", record)
	t.add("by", u.GetBy())
	return t
}

type upstreamListCmd struct {
	Vault string `arg:"" help:"Name of the vault."`
}

func (c *upstreamListCmd) Run(s *session, cl *client.Client) error {
	l, err := cl.Upstreams().ListUpstreams(s.ctx, &hizov1.ListUpstreamsRequest{Vault: c.Vault})
	t := table{head: []string{"UPSTREAM", "KIND", "SERVER", "SECRET", "LEASE ROLE"}}
	for _, u := range l.GetUpstreams() {
		o := u.GetOptions()
		server := cmp.Or(o["url"], strings.TrimSuffix(o["host"]+":"+o["port"], ":"))
		t.add(u.GetVault()+"/"+u.GetName(), u.GetKind(), server, orDash(u.GetSecret()), orDash(u.GetLeaseRole()))
	}
	return s.showResult(l, err, t)
}

type upstreamShowCmd struct{ upstreamOf }

func (c *upstreamShowCmd) Run(s *session, cl *client.Client) error {
	u, err := cl.Upstreams().ShowUpstream(s.ctx, c.request())
	return s.showResult(u, err, upstreamTable(u))
}

type upstreamDeleteCmd struct {
	upstreamOf
	Yes bool `help:"Do not ask."`
}

func (c *upstreamDeleteCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm(fmt.Sprintf("Delete the upstream %s and end the connections of its jobs?", c.Upstream), c.Yes); err != nil {
		return err
	}
	r, err := cl.Upstreams().DeleteUpstream(s.ctx, c.request())
	return s.showResult(r, err, pair("deleted", c.Upstream.String()))
}
