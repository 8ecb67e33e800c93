package lease

import (
	"cmp"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type roleCmd struct {
	Put    rolePutCmd    `cmd:"" help:"Create or change a role, after a dry run. Existing leases keep their settings."`
	List   roleListCmd   `cmd:"" help:"List the roles of a vault."`
	Show   roleShowCmd   `cmd:"" help:"Show a role."`
	Delete roleDeleteCmd `cmd:"" help:"Delete a role and revoke its leases."`
}

type rolePutCmd struct {
	Role   cli.LeaseRoleName `arg:"" name:"vault/role" help:"Name of the role."`
	Kind   string            `required:"" placeholder:"KIND" help:"Kind of server: postgresql, mariadb, mysql or redis."`
	Admin  string            `required:"" placeholder:"VAULT/PATH" help:"The secret with the username and password of the account that creates and drops users."`
	Option []string          `placeholder:"K=V" sep:"none" help:"Server option, such as host=db.example. Use K=@FILE to read a file. Can be repeated."`
	TTL    cli.Duration      `name:"ttl" default:"1h" placeholder:"TIME" help:"Lifetime of a lease."`
	MaxTTL cli.Duration      `name:"max-ttl" default:"24h" placeholder:"TIME" help:"Maximum lifetime of a lease, including renewals."`
	Limit  uint32            `default:"1000" placeholder:"N" help:"Maximum number of concurrent leases of this role."`
}

func (c *rolePutCmd) Run(s *cli.Session, cl *client.Client) error {
	config, err := s.ParseOptions(c.Option)
	if err != nil {
		return err
	}
	put, err := cl.Leases().PutRole(s.Ctx, &hizov1.PutLeaseRoleRequest{
		Vault: c.Role.Vault, Name: c.Role.Role, Kind: c.Kind, Config: config, Admin: c.Admin,
		TtlSeconds: c.TTL.Seconds(), MaxTtlSeconds: c.MaxTTL.Seconds(), Limit: c.Limit,
	})
	if warning := put.GetWarning(); warning != "" {
		s.Note("warning: the role is stored, but its dry run did not pass: %s", warning)
	}
	return s.ShowResult(put, err, leaseRoleTable(put))
}

func leaseRoleTable(r *hizov1.LeaseRole) cli.Table {
	t := cli.Table{}
	t.Add("role", r.GetVault()+"/"+r.GetName())
	t.Add("kind", r.GetKind())
	t.AddOptions(r.GetConfig())
	t.Add("admin", r.GetAdmin())
	t.Add("ttl", cli.FormatSeconds(r.GetTtlSeconds())+", with renewals "+cli.FormatSeconds(r.GetMaxTtlSeconds()))
	t.Add("leases", fmt.Sprintf("%d of at most %d", r.GetLeases(), r.GetLimit()))
	t.Add("by", r.GetBy())
	return t
}

type roleListCmd struct {
	Vault string `arg:"" help:"Name of the vault."`
}

func (c *roleListCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Leases().ListRoles(s.Ctx, &hizov1.ListLeaseRolesRequest{Vault: c.Vault})
	t := cli.Table{Head: []string{"ROLE", "KIND", "SERVER", "ADMIN", "TTL", "LEASES"}}
	for _, r := range l.GetRoles() {
		server := cmp.Or(r.GetConfig()["host"], r.GetConfig()["master"])
		if port := r.GetConfig()["port"]; port != "" {
			server += ":" + port
		}
		t.Add(r.GetVault()+"/"+r.GetName(), r.GetKind(), server, r.GetAdmin(), cli.FormatSeconds(r.GetTtlSeconds()),
			fmt.Sprint(r.GetLeases()))
	}
	return s.ShowResult(l, err, t)
}

type roleShowCmd struct {
	Role cli.LeaseRoleName `arg:"" name:"vault/role" help:"Name of the role."`
}

func (c *roleShowCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Leases().GetRole(s.Ctx, &hizov1.LeaseRoleRequest{Vault: c.Role.Vault, Name: c.Role.Role})
	return s.ShowResult(r, err, leaseRoleTable(r))
}

type roleDeleteCmd struct {
	Role cli.LeaseRoleName `arg:"" name:"vault/role" help:"Name of the role."`
	Yes  bool              `help:"Skip the confirmation prompt."`
}

func (c *roleDeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the role %s and revoke its leases?", c.Role), c.Yes); err != nil {
		return err
	}
	r, err := cl.Leases().DeleteRole(s.Ctx, &hizov1.LeaseRoleRequest{Vault: c.Role.Vault, Name: c.Role.Role})
	return s.ShowResult(r, err, cli.Pair("deleted", c.Role.String()+"; its users are being dropped"))
}
