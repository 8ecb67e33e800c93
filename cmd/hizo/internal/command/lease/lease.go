// Package lease implements `hizo lease`, which manages dynamic credentials and lease roles.
package lease

import (
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo lease`.
type Cmd struct {
	Role   roleCmd   `cmd:"" help:"Manage lease roles, which define the server and the privileges of leased users."`
	List   listCmd   `cmd:"" help:"List leases."`
	Show   showCmd   `cmd:"" help:"Show one lease."`
	Renew  renewCmd  `cmd:"" help:"Renew your own lease."`
	Revoke revokeCmd `cmd:"" help:"Revoke one lease, or all leases of a role, pipeline, identity or job."`
	Failed failedCmd `cmd:"" help:"Manage leased users that could not be dropped from their servers."`
}

// leaseScope holds the flags that filter leases by what they belong to.
type leaseScope struct {
	Role     string        `placeholder:"VAULT/ROLE" help:"Select the leases of this role."`
	Pipeline string        `placeholder:"VAULT/NAME" help:"Select the leases of this pipeline."`
	Identity string        `placeholder:"workload/VAULT/NAME" help:"Select the leases of this identity."`
	Claim    cli.ClaimFlag `placeholder:"NAME=VALUE" help:"Select the leases whose login has this claim, such as slurm.job=42."`
}

type listCmd struct {
	leaseScope
	Limit int `default:"0" help:"Maximum number of results; 0 shows all."`
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	return listLeases(s, c.Limit, func(after string, limit uint32) (*hizov1.ListLeasesResponse, error) {
		return cl.Leases().List(s.Ctx, &hizov1.ListLeasesRequest{
			Role: c.Role, Pipeline: c.Pipeline, Identity: c.Identity, Claim: string(c.Claim),
			After: after, Limit: limit,
		})
	})
}

// listLeases fetches leases page by page and prints them, up to the given limit.
func listLeases(
	s *cli.Session, limit int, page func(after string, limit uint32) (*hizov1.ListLeasesResponse, error),
) error {
	all := &hizov1.ListLeasesResponse{}
	for {
		p, err := page(all.GetNext(), cli.PageSize(limit, len(all.GetLeases())))
		if err != nil {
			return err
		}
		all.Leases, all.Next = append(all.Leases, p.GetLeases()...), p.GetNext()
		if p.GetNext() == "" || limit > 0 && len(all.GetLeases()) >= limit {
			break
		}
	}
	t := cli.Table{Head: []string{"LEASE", "ROLE", "IDENTITY", "STATE", "EXPIRES", "TRIES", "LAST ERROR", "CLAIMS"}}
	for _, l := range all.GetLeases() {
		t.Add(l.GetId(), l.GetVault()+"/"+l.GetRole(), l.GetPrincipal(), l.GetState(),
			cli.FormatTime(l.GetExpiresUnix()),
			fmt.Sprint(l.GetFailures()), cli.OrDash(l.GetLastError()),
			cli.OrDash(cli.ClaimsText(l.GetClaims(), "iss", "sub")))
	}
	if s.Flags.Format == "table" && all.GetNext() != "" {
		s.Note("there are more: raise --limit")
	}
	return s.Show(all, t)
}

type showCmd struct {
	ID string `arg:"" name:"id" help:"ID of the lease."`
}

func (c *showCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Leases().Get(s.Ctx, &hizov1.GetLeaseRequest{Id: c.ID})
	return showLease(s, resp, err)
}

// showLease prints the lease that an RPC returned, or returns err if the RPC failed.
func showLease(s *cli.Session, l *hizov1.Lease, err error) error {
	if err != nil {
		return err
	}
	t := cli.Table{}
	t.Add("lease", l.GetId())
	t.Add("role", l.GetVault()+"/"+l.GetRole())
	t.Add("identity", l.GetPrincipal())
	if l.GetPipeline() != "" {
		t.Add("pipeline", l.GetPipeline())
	}
	if l.GetLogin() != "" {
		t.Add("login", l.GetLogin())
	}
	if len(l.GetClaims()) > 0 {
		t.Add("claims", cli.ClaimsText(l.GetClaims()))
	}
	t.Add("user", l.GetUsername()+" at "+l.GetServer())
	t.Add("state", l.GetState())
	t.Add("issued", cli.FormatTime(l.GetIssuedUnix()))
	t.Add("expires", cli.FormatTime(l.GetExpiresUnix())+", renewable to "+cli.FormatTime(l.GetMaxExpiresUnix()))
	t.Add("admin version", fmt.Sprint(l.GetAdminVersion()))
	if l.GetLastError() != "" {
		t.Add("last error", l.GetLastError())
		t.Add("tries", fmt.Sprint(l.GetFailures()))
	}
	if l.GetState() == "revoking" && l.GetRetryUnix() > 0 {
		t.Add("next try", cli.FormatTime(l.GetRetryUnix()))
	}
	return s.Show(l, t)
}

type renewCmd struct {
	ID  string       `arg:"" name:"id" help:"ID of the lease."`
	TTL cli.Duration `name:"ttl" default:"0s" placeholder:"TIME" help:"New lifetime of the lease, counted from now (default: the role's TTL)."`
}

func (c *renewCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Leases().Renew(s.Ctx, &hizov1.RenewLeaseRequest{Id: c.ID, TtlSeconds: c.TTL.Seconds()})
	return showLease(s, resp, err)
}

type revokeCmd struct {
	ID string `arg:"" optional:"" name:"id" help:"ID of the lease."`
	leaseScope
}

func (c *revokeCmd) Run(s *cli.Session, cl *client.Client) error {
	what, given := "", 0
	for _, w := range []struct{ kind, name string }{
		{"lease ", c.ID}, {"leases of the role ", c.Role}, {"leases of the pipeline ", c.Pipeline},
		{"leases of ", c.Identity},
		{"leases with the claim ", string(c.Claim)},
	} {
		if w.name != "" {
			what, given = w.kind+w.name, given+1
		}
	}
	if given != 1 {
		return errors.New(
			"specify which leases to revoke: pass one of an id, --role, --pipeline, --identity and --claim")
	}
	r, err := cl.Leases().Revoke(s.Ctx, &hizov1.RevokeLeasesRequest{
		Id: c.ID, Role: c.Role, Pipeline: c.Pipeline, Identity: c.Identity, Claim: string(c.Claim),
	})
	return s.ShowResult(r, err, cli.Pair("revoked", what))
}
