package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/slurm"
)

type slurmCmd struct {
	Setup  slurmSetupCmd  `cmd:"" help:"Write the scripts and the key for the nodes of a Slurm cluster. Run it as root."`
	Prolog slurmPrologCmd `cmd:"" help:"Sign the token of a job. Slurm runs this through the script that setup writes."`
	Epilog slurmEpilogCmd `cmd:"" help:"Revoke the leases of a job and remove its files. Slurm runs this through the script that setup writes."`
	Sweep  slurmSweepCmd  `cmd:"" name:"__sweep" hidden:"" help:"Removes the files that killed runs of this user have left in memory."`
}

type slurmDir struct {
	Dir string `type:"path" default:"/etc/slurm/hizo" placeholder:"DIR" help:"Directory for the scripts and the signing key (default: /etc/slurm/hizo). Use the same path on all nodes."`
}

type slurmSetupCmd struct {
	slurmDir
	URL    string       `name:"url" default:"https://slurm.invalid" placeholder:"URL" help:"Issuer URL (iss claim) that identifies this Slurm cluster in its tokens. The URL is never contacted."`
	MaxAge cli.Duration `default:"168h" placeholder:"DURATION" help:"Lifetime of a job's token (default: 7d). It must cover the longest job."`
}

func (c *slurmSetupCmd) Run(s *cli.Session) error {
	cfg, err := s.CredentialConfig() // the tokens of all jobs will go to this cluster
	if err != nil {
		return err
	}
	audience, err := joblogin.ClusterAudience(cfg.CA)
	if err != nil {
		return errors.New("the CA file does not name its cluster: use the file that `hizo cluster init` wrote")
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	site := slurm.Site{
		Issuer: c.URL, Audience: audience, MaxAgeSeconds: c.MaxAge.Seconds(), Addrs: cfg.Addrs, CA: cfg.CA,
	}
	if err := site.Write(c.Dir, program); err != nil {
		return err
	}
	s.Note("1. Copy %s and %s to each compute node, with owners and modes.", c.Dir, program)
	s.Note("2. As a SecurityEngineer: hizo auth issuer put slurm --url %s --keys %s --max-age %s",
		c.URL, filepath.Join(c.Dir, slurm.PublicKeys), time.Duration(site.MaxAgeSeconds)*time.Second)
	s.Note("3. Add this line to slurm.conf and restart Slurm. If you have a Prolog already, see docs/guides/slurm.md.")
	return s.ShowDocument("slurm_conf", "Include "+filepath.Join(c.Dir, slurm.Settings)+"\n")
}

type slurmPrologCmd struct{ slurmDir }

func (c *slurmPrologCmd) Run() error {
	launch.HardenProcess()
	job, err := slurm.JobOf(os.Getenv)
	if err != nil {
		return err
	}
	site, err := slurm.Open(c.Dir)
	if err != nil {
		return err
	}
	token, err := site.Sign(job)
	if err != nil {
		return err
	}
	return job.Begin(slurm.RunDir, token)
}

type slurmEpilogCmd struct{ slurmDir }

// Timeouts of the Epilog, the script that Slurm runs after each job. They are short, because Slurm
// starts no job on a node while an Epilog runs there.
const (
	epilogSweep = 3 * time.Second
	// epilogRevoke is the timeout for revoking a job's leases. It is long enough for a leader
	// failover, or for one retry after a rate-limited login.
	epilogRevoke = 12 * time.Second
)

// Run cleans up after a Slurm job. It performs every step, even if an earlier step fails.
func (c *slurmEpilogCmd) Run(s *cli.Session) error {
	launch.HardenProcess()
	job, err := slurm.JobOf(os.Getenv)
	if err != nil {
		return err
	}
	job, used, failed := job.End(slurm.RunDir)
	ctx, cancel := context.WithTimeout(s.Ctx, epilogSweep)
	defer cancel()
	if err := job.RunAsUser(ctx, "integration", "slurm", "__sweep"); err != nil {
		failed = errors.Join(failed,
			fmt.Errorf("files of job %s may stay in memory until its user's next run: %w", job.ID, err))
	}
	if used {
		if err := c.revoke(s.Ctx, job); err != nil {
			failed = errors.Join(failed, fmt.Errorf("leases of job %s may last until they expire: %w", job.ID, err))
		}
	}
	return failed
}

// revoke revokes the job's leases. It logs in with the job's identity, so the Slurm node needs no
// permissions of its own. It signs a new token for this login, because the job's original token may
// have expired.
func (c *slurmEpilogCmd) revoke(ctx context.Context, job slurm.Job) error {
	ctx, cancel := context.WithTimeout(ctx, epilogRevoke)
	defer cancel()
	site, err := slurm.Open(c.Dir)
	if err != nil {
		return err
	}
	token, err := site.Sign(job)
	if err != nil {
		return err
	}
	var login *hizov1.LoginResponse
	cl, err := client.New(client.Config{
		Addrs: site.Addrs, CA: site.CA,
		Token: func(context.Context) (string, error) { return login.GetToken(), nil },
	})
	if err != nil {
		return err
	}
	defer cl.Close()
	if login, err = cl.Auth().LoginToken(ctx, &hizov1.LoginTokenRequest{
		Token: token, ClientKey: joblogin.NewClientKey(), TtlSeconds: 60,
	}); err != nil {
		return err
	}
	_, err = cl.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{OwnLogin: true})
	return err
}

type slurmSweepCmd struct{}

func (*slurmSweepCmd) Run() error {
	runsocket.Sweep(0)
	return ramdir.Sweep()
}
