package main

import (
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type workloadCmd struct {
	Create   workloadCreateCmd   `cmd:"" help:"Create the identity of a job or service."`
	List     workloadListCmd     `cmd:"" help:"List workloads."`
	SecretID workloadSecretIDCmd `cmd:"" name:"secret-id" help:"Make a secret id for a workload's next login, or for several."`
	Disable  workloadDisableCmd  `cmd:"" help:"Disable a workload. All its tokens end immediately."`
	Enable   workloadEnableCmd   `cmd:"" help:"Enable a disabled workload again."`
}

type workloadCreateCmd struct {
	Name string `arg:"" help:"Name of the new workload."`
}

func (c *workloadCreateCmd) Run(s *session, cl *client.Client) error {
	return s.showIdentity(cl.Identities().CreateWorkload(s.ctx, &hizov1.CreateWorkloadRequest{Name: c.Name}))
}

type workloadListCmd struct{}

func (workloadListCmd) Run(s *session, cl *client.Client) error {
	l, err := cl.Identities().ListWorkloads(s.ctx, &hizov1.ListIdentitiesRequest{})
	return s.showResult(l, err, identityTable(l.GetIdentities()...))
}

type workloadSecretIDCmd struct {
	Name string  `arg:"" help:"Name of the workload."`
	TTL  span    `placeholder:"DURATION" help:"How long the secret id can be used (default 1h)."`
	Uses *uint32 `placeholder:"N" help:"How many logins the secret id gives (default 1). Clients of Vault log in again and again."`
	Out  string  `type:"path" placeholder:"FILE" help:"Write the secret id into a new file that only its owner can read."`
}

func (c *workloadSecretIDCmd) Run(s *session, cl *client.Client) error {
	if err := checkNew(c.Out); err != nil {
		return err
	}
	req := &hizov1.CreateSecretIDRequest{Workload: c.Name, TtlSeconds: c.TTL.seconds()}
	if c.Uses != nil {
		if req.Uses = *c.Uses; req.Uses == 0 {
			return usageError(errors.New("--uses is 1 or more: no secret id works without limit"))
		}
	}
	id, err := cl.Identities().CreateSecretID(s.ctx, req)
	if err != nil {
		return err
	}
	logins := "one login"
	if req.Uses > 1 {
		logins = fmt.Sprintf("%d logins", req.Uses)
	}
	s.note("good for %s as workload/%s until %s", logins, c.Name, clock(id.GetExpiresUnix()))
	return s.showSecretText(id, id.GetSecretId(), c.Out)
}

type workloadDisableCmd struct {
	Name string `arg:"" help:"Name of the workload."`
}

func (c *workloadDisableCmd) Run(s *session, cl *client.Client) error {
	return s.showIdentity(cl.Identities().DisableWorkload(s.ctx, &hizov1.DisableRequest{Name: c.Name}))
}

type workloadEnableCmd struct {
	Name string `arg:"" help:"Name of the workload."`
}

func (c *workloadEnableCmd) Run(s *session, cl *client.Client) error {
	return s.showIdentity(cl.Identities().DisableWorkload(s.ctx, &hizov1.DisableRequest{Name: c.Name, Enable: true}))
}
