// Package upstream implements `hizo upstream`, which manages the servers behind the
// credential proxy.
package upstream

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo upstream`.
type Cmd struct {
	Put    putCmd    `cmd:"" help:"Create or replace an upstream. Running credential proxies apply the change."`
	Check  checkCmd  `cmd:"" help:"Test the upstream login from this machine, and report how a job could read or change the credential."`
	List   listCmd   `cmd:"" help:"List the upstreams of a vault."`
	Show   showCmd   `cmd:"" help:"Show an upstream."`
	Delete deleteCmd `cmd:"" help:"Delete an upstream. Its credential proxies stop opening connections."`
}

type upstreamOf struct {
	Upstream cli.UpstreamName `arg:"" name:"vault/upstream" help:"Name of the upstream."`
}

func (c upstreamOf) request() *hizov1.UpstreamRequest {
	return &hizov1.UpstreamRequest{Vault: c.Upstream.Vault, Name: c.Upstream.Name}
}

type putCmd struct {
	upstreamOf
	Kind      string   `required:"" placeholder:"KIND" help:"Kind of server: postgresql or http."`
	Secret    string   `placeholder:"VAULT/PATH" help:"Secret that the credential proxy logs in with. If you set --lease-role, the secret holds only the client certificate."`
	LeaseRole string   `placeholder:"VAULT/ROLE" help:"Lease role that creates a user for each credential proxy."`
	Option    []string `placeholder:"K=V" sep:"none" help:"Server option, such as host=db.example. Use K=@FILE to read a file. Can be repeated."`
	Record    string   `default:"count" enum:"count,each" placeholder:"HOW" help:"How to audit connections. Use count to record their number every ten seconds, or each to record every connection before it opens."`
}

func (c *putCmd) Run(s *cli.Session, cl *client.Client) error {
	options, err := s.ParseOptions(c.Option)
	if err != nil {
		return err
	}
	put, err := cl.Upstreams().PutUpstream(s.Ctx, &hizov1.PutUpstreamRequest{
		Vault: c.Upstream.Vault, Name: c.Upstream.Name, Kind: c.Kind, Options: options, Secret: c.Secret,
		LeaseRole: c.LeaseRole, RecordEach: c.Record == "each",
	})
	return s.ShowResult(put, err, upstreamTable(put))
}

func upstreamTable(u *hizov1.Upstream) cli.Table {
	t, record := cli.Table{}, "count"
	if u.GetRecordEach() {
		record = "each"
	}
	t.Add("reference", name.ConnectScheme+u.GetVault()+"/"+u.GetName())
	t.Add("kind", u.GetKind())
	t.AddOptions(u.GetOptions())
	t.Add("secret", cli.OrDash(u.GetSecret()))
	t.Add("lease role", cli.OrDash(u.GetLeaseRole()))
	t.Add("record", record)
	t.Add("by", u.GetBy())
	return t
}

type listCmd struct {
	Vault string `arg:"" help:"Name of the vault."`
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Upstreams().ListUpstreams(s.Ctx, &hizov1.ListUpstreamsRequest{Vault: c.Vault})
	t := cli.Table{Head: []string{"UPSTREAM", "KIND", "SERVER", "SECRET", "LEASE ROLE"}}
	for _, u := range l.GetUpstreams() {
		o := u.GetOptions()
		server := cmp.Or(o["url"], strings.TrimSuffix(o["host"]+":"+o["port"], ":"))
		t.Add(u.GetVault()+"/"+u.GetName(), u.GetKind(), server, cli.OrDash(u.GetSecret()),
			cli.OrDash(u.GetLeaseRole()))
	}
	return s.ShowResult(l, err, t)
}

type showCmd struct{ upstreamOf }

func (c *showCmd) Run(s *cli.Session, cl *client.Client) error {
	u, err := cl.Upstreams().GetUpstream(s.Ctx, c.request())
	return s.ShowResult(u, err, upstreamTable(u))
}

type deleteCmd struct {
	upstreamOf
	Yes bool `help:"Skip the confirmation prompt."`
}

func (c *deleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the upstream %s and close the connections of its jobs?", c.Upstream),
		c.Yes); err != nil {
		return err
	}
	r, err := cl.Upstreams().DeleteUpstream(s.Ctx, c.request())
	return s.ShowResult(r, err, cli.Pair("deleted", c.Upstream.String()))
}
