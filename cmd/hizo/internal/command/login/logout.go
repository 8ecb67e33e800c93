package login

import (
	"cmp"
	"errors"
	"fmt"
	"os"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
)

// LogoutCmd is `hizo logout`.
type LogoutCmd struct {
	All    bool   `help:"Revoke the tokens of all your logins, not only this one."`
	Leases bool   `help:"Also revoke the leases of this login. In a job that sets HIZO_WORKLOAD_TOKEN_FILE, revoke the job's leases."`
	As     string `placeholder:"VAULT[/WORKLOAD]" help:"With --leases in such a job: the vault or workload to log in to, as in \"hizo run\"."`
	Force  bool   `help:"Delete the token file even when no node can be reached to revoke the token."`
}

func (c *LogoutCmd) Run(s *cli.Session) error {
	// If the environment provides a workload token, this is a job with no saved login. Log in with
	// that token first, in order to revoke the job's leases.
	if job := (joblogin.Job{Federated: joblogin.Federated{As: c.As}}); c.Leases && job.FromEnvironment(s) {
		cl, err := job.Connect(s)
		if err != nil {
			return err
		}
		defer cl.Close()
		revoked, err := c.end(s, cl)
		if err != nil {
			return err
		}
		return s.ShowNote(revoked, "the leases of this job are revoked")
	}
	path, err := s.TokenPath()
	if err = cmp.Or(s.CheckSavedLogin(), err); err != nil {
		return err
	}
	revoked, err := c.revoke(s)
	switch {
	case err == nil:
	case c.Leases && !c.Force:
		return fmt.Errorf("%w; the leases may last until they expire: `hizo lease list` shows them", err)
	case errors.Is(err, client.ErrNoToken):
		return s.ShowNote(&hizov1.LogoutResponse{}, "you are not logged in: there is nothing to do")
	case client.IsReason(err, hizov1.ReasonUnauthenticated):
		s.Note("the token had expired or was revoked before")
	case !c.Force:
		return fmt.Errorf("%w; the token file was kept: `hizo logout --force` deletes it, but the token stays valid until it expires", err)
	default:
		s.Note("warning: the token was not revoked and stays valid until it expires: %v", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("the token is revoked, but its file can't be deleted: %w", err)
	}
	return s.ShowNote(revoked, "logged out; revoked tokens: %d", revoked.GetRevoked())
}

// revoke revokes the login token. It creates the client itself instead of receiving it as an
// argument of Run, so that `hizo logout --force` works even if no cluster is configured.
func (c *LogoutCmd) revoke(s *cli.Session) (*hizov1.LogoutResponse, error) {
	cl, err := s.Connect()
	if err != nil {
		return &hizov1.LogoutResponse{}, err
	}
	return c.end(s, cl)
}

// end logs out. With --leases, it first revokes the login's leases, while the token is still valid.
func (c *LogoutCmd) end(s *cli.Session, cl *client.Client) (*hizov1.LogoutResponse, error) {
	if c.Leases {
		if _, err := cl.Leases().Revoke(s.Ctx, &hizov1.RevokeLeasesRequest{OwnLogin: true}); err != nil {
			return &hizov1.LogoutResponse{}, err
		}
	}
	return cl.Auth().Logout(s.Ctx, &hizov1.LogoutRequest{All: c.All})
}
