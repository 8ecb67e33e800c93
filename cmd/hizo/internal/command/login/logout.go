package login

import (
	"cmp"
	"errors"
	"fmt"
	"os"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// LogoutCmd is `hizo logout`.
type LogoutCmd struct {
	All   bool `help:"Revoke the tokens of all your logins, not only this one."`
	Force bool `help:"Delete the token file even when no node can be reached to revoke the token."`
}

func (c *LogoutCmd) Run(s *cli.Session) error {
	path, err := s.TokenPath()
	if err = cmp.Or(s.CheckSavedLogin(), err); err != nil {
		return err
	}
	revoked, err := c.revoke(s)
	switch {
	case err == nil:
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
	return cl.Auth().Logout(s.Ctx, &hizov1.LogoutRequest{All: c.All})
}
