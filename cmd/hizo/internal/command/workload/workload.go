// Package workload implements `hizo workload`, which manages workload identities.
package workload

import (
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/identities"
)

// Cmd is `hizo workload`.
type Cmd struct {
	Create   createCmd   `cmd:"" help:"Create the identity of a job or service."`
	List     listCmd     `cmd:"" help:"List workloads."`
	Show     showCmd     `cmd:"" help:"Show a workload's roles, logins, certificates and consumers."`
	SecretID secretIDCmd `cmd:"" name:"secret-id" help:"Create a secret ID that a workload uses to log in."`
	Disable  disableCmd  `cmd:"" help:"Disable a workload and revoke all its tokens."`
	Enable   enableCmd   `cmd:"" help:"Re-enable a disabled workload."`
	Stop     stopCmd     `cmd:"" help:"Disable a workload in an emergency. Revokes its leases and rotates the values it received, with no grace period."`
}

// workloadOf is the argument that names a command's workload.
type workloadOf struct {
	Name cli.WorkloadName `arg:"" name:"vault/name" help:"Name of the workload."`
}

type createCmd struct {
	Name cli.WorkloadName `arg:"" name:"vault/name" help:"Name of the new workload, in the vault of its secrets."`
}

func (c *createCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Identities().CreateWorkload(s.Ctx, &hizov1.CreateWorkloadRequest{Name: string(c.Name)})
	return identities.Show(s, resp, err)
}

type listCmd struct {
	Vault string `arg:"" optional:"" help:"List only the workloads in this vault."`
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Identities().ListWorkloads(s.Ctx, &hizov1.ListIdentitiesRequest{Vault: c.Vault})
	return s.ShowResult(l, err, identities.Table(l.GetIdentities()...))
}

type secretIDCmd struct {
	workloadOf
	TTL  cli.Duration `placeholder:"DURATION" help:"How long the secret ID can be used (default 1h)."`
	Uses *uint32      `placeholder:"N" help:"Number of logins that the secret ID allows (default 1). Increase it for Vault clients, which log in repeatedly."`
	Out  string       `type:"path" placeholder:"FILE" help:"Write the secret ID into a new file that only its owner can read."`
}

func (c *secretIDCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := cli.CheckNew(c.Out); err != nil {
		return err
	}
	req := &hizov1.CreateSecretIDRequest{Workload: string(c.Name), TtlSeconds: c.TTL.Seconds()}
	if c.Uses != nil {
		if req.Uses = *c.Uses; req.Uses == 0 {
			return cli.UsageError(errors.New("--uses is 1 or more: no secret id works without limit"))
		}
	}
	id, err := cl.Identities().CreateSecretID(s.Ctx, req)
	if err != nil {
		return err
	}
	logins := "one login"
	if req.Uses > 1 {
		logins = fmt.Sprintf("%d logins", req.Uses)
	}
	s.Note("valid for %s as workload/%s until %s", logins, c.Name, cli.FormatTime(id.GetExpiresUnix()))
	return s.ShowSecretText(id, id.GetSecretId(), c.Out)
}

type disableCmd struct{ workloadOf }

func (c *disableCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Identities().DisableWorkload(s.Ctx, &hizov1.DisableRequest{Name: string(c.Name)})
	return identities.Show(s, resp, err)
}

type enableCmd struct{ workloadOf }

func (c *enableCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Identities().DisableWorkload(s.Ctx, &hizov1.DisableRequest{Name: string(c.Name), Enable: true})
	return identities.Show(s, resp, err)
}

type showCmd struct{ workloadOf }

func (c *showCmd) Run(s *cli.Session, cl *client.Client) error {
	return identities.Describe(s, cl, c.Name.Principal())
}

type stopCmd struct {
	workloadOf
	identities.StopFlags
}

func (c *stopCmd) Run(s *cli.Session, cl *client.Client) error {
	return c.Stop(s, cl, c.Name.Principal())
}
