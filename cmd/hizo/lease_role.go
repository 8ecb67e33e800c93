package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type leaseRoleCmd struct {
	Put    leaseRolePutCmd    `cmd:"" help:"Create or change a role. Leases that exist already keep their settings."`
	List   leaseRoleListCmd   `cmd:"" help:"List the roles of a vault."`
	Show   leaseRoleShowCmd   `cmd:"" help:"Show a role."`
	Delete leaseRoleDeleteCmd `cmd:"" help:"Delete a role and revoke its leases."`
}

type leaseRolePutCmd struct {
	Role   leaseRoleName `arg:"" name:"vault/role" help:"Name of the role."`
	Kind   string        `required:"" placeholder:"KIND" help:"Kind of server: postgresql, mariadb or redis."`
	Admin  string        `required:"" placeholder:"VAULT/PATH" help:"The secret whose fields username and password log in at the server to create and drop users."`
	Option []string      `placeholder:"K=V" sep:"none" help:"An option of the server, such as host=db.example; K=@FILE reads a file; may be repeated."`
	TTL    span          `name:"ttl" default:"1h" placeholder:"TIME" help:"How long a lease lasts."`
	MaxTTL span          `name:"max-ttl" default:"24h" placeholder:"TIME" help:"How long a lease lasts at most, with all its renewals."`
	Limit  uint32        `default:"1000" placeholder:"N" help:"How many leases of this role may exist at a time."`
}

func (c *leaseRolePutCmd) Run(s *session, cl *client.Client) error {
	config, err := parseOptions(c.Option)
	if err != nil {
		return err
	}
	put, err := cl.Leases().PutRole(s.ctx, &hizov1.PutLeaseRoleRequest{
		Vault: c.Role.Vault, Name: c.Role.Role, Kind: c.Kind, Config: config, Admin: c.Admin,
		TtlSeconds: c.TTL.seconds(), MaxTtlSeconds: c.MaxTTL.seconds(), Limit: c.Limit,
	})
	return s.showResult(put, err, leaseRoleTable(put))
}

// addOptions adds a row for each option of a server, with the first line of its value.
func (t *table) addOptions(options map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		value := options[key]
		if line, _, more := strings.Cut(value, "\n"); more {
			value = fmt.Sprintf("%s … (%d bytes)", line, len(value))
		}
		t.add("option "+key, value)
	}
}

func leaseRoleTable(r *hizov1.LeaseRole) table {
	t := table{}
	t.add("role", r.GetVault()+"/"+r.GetName())
	t.add("kind", r.GetKind())
	t.addOptions(r.GetConfig())
	t.add("admin", r.GetAdmin())
	t.add("lasts", lasting(r.GetTtlSeconds())+", with renewals "+lasting(r.GetMaxTtlSeconds()))
	t.add("leases", fmt.Sprintf("%d of at most %d", r.GetLeases(), r.GetLimit()))
	t.add("by", r.GetBy())
	return t
}

type leaseRoleListCmd struct {
	Vault string `arg:"" help:"Name of the vault."`
}

func (c *leaseRoleListCmd) Run(s *session, cl *client.Client) error {
	l, err := cl.Leases().ListRoles(s.ctx, &hizov1.ListLeaseRolesRequest{Vault: c.Vault})
	t := table{head: []string{"ROLE", "KIND", "SERVER", "ADMIN", "LASTS", "LEASES"}}
	for _, r := range l.GetRoles() {
		server := cmp.Or(r.GetConfig()["host"], r.GetConfig()["master"])
		if port := r.GetConfig()["port"]; port != "" {
			server += ":" + port
		}
		t.add(r.GetVault()+"/"+r.GetName(), r.GetKind(), server, r.GetAdmin(), lasting(r.GetTtlSeconds()), fmt.Sprint(r.GetLeases()))
	}
	return s.showResult(l, err, t)
}

type leaseRoleShowCmd struct {
	Role leaseRoleName `arg:"" name:"vault/role" help:"Name of the role."`
}

func (c *leaseRoleShowCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Leases().ShowRole(s.ctx, &hizov1.LeaseRoleRequest{Vault: c.Role.Vault, Name: c.Role.Role})
	return s.showResult(r, err, leaseRoleTable(r))
}

type leaseRoleDeleteCmd struct {
	Role leaseRoleName `arg:"" name:"vault/role" help:"Name of the role."`
	Yes  bool          `help:"Do not ask."`
}

func (c *leaseRoleDeleteCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm(fmt.Sprintf("Delete the role %s and revoke its leases?", c.Role), c.Yes); err != nil {
		return err
	}
	r, err := cl.Leases().DeleteRole(s.ctx, &hizov1.LeaseRoleRequest{Vault: c.Role.Vault, Name: c.Role.Role})
	return s.showResult(r, err, pair("deleted", c.Role.String()+"; its users are being dropped"))
}
