package main

import (
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type leaseCmd struct {
	Role   leaseRoleCmd   `cmd:"" help:"Manage lease roles: at which server a lease creates a user, and with what rights."`
	List   leaseListCmd   `cmd:"" help:"List leases."`
	Show   leaseShowCmd   `cmd:"" help:"Show one lease."`
	Renew  leaseRenewCmd  `cmd:"" help:"Renew your own lease."`
	Revoke leaseRevokeCmd `cmd:"" help:"End one lease, or all leases of a role, pipeline, identity or job."`
	Dead   leaseDeadCmd   `cmd:"" help:"Manage users that could not be dropped at their server."`
}

// leaseScope selects leases by what they belong to.
type leaseScope struct {
	Role     string    `placeholder:"VAULT/ROLE" help:"Leases of this role."`
	Pipeline string    `placeholder:"VAULT/NAME" help:"Leases of this pipeline."`
	Identity string    `placeholder:"workload/NAME" help:"Leases of this identity."`
	Claim    claimFlag `placeholder:"NAME=VALUE" help:"Leases whose login has kept this claim, such as slurm.job=42."`
}

type leaseListCmd struct {
	leaseScope
	Limit int `default:"0" help:"Show at most this many; 0: all."`
}

func (c *leaseListCmd) Run(s *session, cl *client.Client) error {
	return s.listLeases(c.Limit, func(after string, limit uint32) (*hizov1.ListLeasesResponse, error) {
		return cl.Leases().List(s.ctx, &hizov1.ListLeasesRequest{
			Role: c.Role, Pipeline: c.Pipeline, Identity: c.Identity, Claim: string(c.Claim), After: after, Limit: limit,
		})
	})
}

// listLeases shows up to limit leases, which it gets page by page.
func (s *session) listLeases(limit int, page func(after string, limit uint32) (*hizov1.ListLeasesResponse, error)) error {
	all := &hizov1.ListLeasesResponse{}
	for {
		p, err := page(all.GetNext(), pageSize(limit, len(all.GetLeases())))
		if err != nil {
			return err
		}
		all.Leases, all.Next = append(all.Leases, p.GetLeases()...), p.GetNext()
		if p.GetNext() == "" || limit > 0 && len(all.GetLeases()) >= limit {
			break
		}
	}
	t := table{head: []string{"LEASE", "ROLE", "IDENTITY", "STATE", "EXPIRES", "TRIES", "LAST ERROR", "CLAIMS"}}
	for _, l := range all.GetLeases() {
		t.add(l.GetId(), l.GetVault()+"/"+l.GetRole(), l.GetPrincipal(), l.GetState(), clock(l.GetExpiresUnix()),
			fmt.Sprint(l.GetTries()), orDash(l.GetLastError()), orDash(claimsText(l.GetClaims(), "iss", "sub")))
	}
	if s.g.Format == "table" && all.GetNext() != "" {
		s.note("there are more: raise --limit")
	}
	return s.show(all, t)
}

type leaseShowCmd struct {
	ID string `arg:"" name:"id" help:"Id of the lease."`
}

func (c *leaseShowCmd) Run(s *session, cl *client.Client) error {
	return s.showLease(cl.Leases().Show(s.ctx, &hizov1.ShowLeaseRequest{Id: c.ID}))
}

// showLease shows the lease that a call returned, or returns the call's error.
func (s *session) showLease(l *hizov1.Lease, err error) error {
	if err != nil {
		return err
	}
	t := table{}
	t.add("lease", l.GetId())
	t.add("role", l.GetVault()+"/"+l.GetRole())
	t.add("identity", l.GetPrincipal())
	if l.GetPipeline() != "" {
		t.add("pipeline", l.GetPipeline())
	}
	if l.GetLogin() != "" {
		t.add("login", l.GetLogin())
	}
	if len(l.GetClaims()) > 0 {
		t.add("claims", claimsText(l.GetClaims()))
	}
	t.add("user", l.GetUsername()+" at "+l.GetServer())
	t.add("state", l.GetState())
	t.add("issued", clock(l.GetIssuedUnix()))
	t.add("expires", clock(l.GetExpiresUnix())+", renewable to "+clock(l.GetMaxExpiresUnix()))
	t.add("admin version", fmt.Sprint(l.GetAdminVersion()))
	if l.GetLastError() != "" {
		t.add("last error", l.GetLastError())
		t.add("tries", fmt.Sprint(l.GetTries()))
	}
	if l.GetState() == "revoking" && l.GetNextTryUnix() > 0 {
		t.add("next try", clock(l.GetNextTryUnix()))
	}
	return s.show(l, t)
}

type leaseRenewCmd struct {
	ID  string `arg:"" name:"id" help:"Id of the lease."`
	TTL span   `name:"ttl" default:"0s" placeholder:"TIME" help:"How long the lease lasts from now on (default: as its role says)."`
}

func (c *leaseRenewCmd) Run(s *session, cl *client.Client) error {
	return s.showLease(cl.Leases().Renew(s.ctx, &hizov1.RenewLeaseRequest{Id: c.ID, TtlSeconds: c.TTL.seconds()}))
}

type leaseRevokeCmd struct {
	ID string `arg:"" optional:"" name:"id" help:"Id of the lease."`
	leaseScope
}

func (c *leaseRevokeCmd) Run(s *session, cl *client.Client) error {
	what, given := "", 0
	for _, w := range []struct{ kind, name string }{
		{"lease ", c.ID}, {"leases of the role ", c.Role}, {"leases of the pipeline ", c.Pipeline}, {"leases of ", c.Identity},
		{"leases with the claim ", string(c.Claim)},
	} {
		if w.name != "" {
			what, given = w.kind+w.name, given+1
		}
	}
	if given != 1 {
		return errors.New("say which leases to revoke: pass one of an id, --role, --pipeline, --identity and --claim")
	}
	r, err := cl.Leases().Revoke(s.ctx, &hizov1.RevokeLeasesRequest{Id: c.ID, Role: c.Role, Pipeline: c.Pipeline, Identity: c.Identity, Claim: string(c.Claim)})
	return s.showResult(r, err, pair("revoked", what))
}
