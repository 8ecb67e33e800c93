// Package user implements `hizo user`, which manages users and their passkeys.
package user

import (
	"bytes"
	"errors"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/identities"
)

// Cmd is `hizo user`.
type Cmd struct {
	Create   createCmd   `cmd:"" help:"Create a user."`
	List     listCmd     `cmd:"" help:"List users."`
	Show     showCmd     `cmd:"" help:"Show a user's roles, logins, certificates and consumers."`
	Disable  disableCmd  `cmd:"" help:"Disable a user and revoke their tokens. You choose which of their grants to revoke."`
	Enable   enableCmd   `cmd:"" help:"Re-enable a disabled user."`
	Stop     stopCmd     `cmd:"" help:"Disable a user in an emergency. Revokes their leases and rotates the values they received, with no grace period."`
	Password passwordCmd `cmd:"" help:"Set a user's password."`
	Link     linkCmd     `cmd:"" help:"Create a one-time link that lets another user add a passkey in the web UI."`
	Passkey  passkeyCmd  `cmd:"" help:"List and revoke passkeys for the web UI, and verify what they signed."`
}

type createCmd struct {
	Name          string `arg:"" help:"Name of the new user."`
	PasswordStdin bool   `xor:"password" help:"Read the password from standard input."`
	NoPassword    bool   `xor:"password" help:"Create the user without a password."`
}

func (c *createCmd) Run(s *cli.Session, cl *client.Client) error {
	var password []byte
	if !c.NoPassword {
		var err error
		if password, err = s.ReadPassword("Password of "+c.Name, c.PasswordStdin, true); err != nil {
			return err
		}
		defer clear(password)
	}
	resp, err := cl.Identities().CreateUser(s.Ctx, &hizov1.CreateUserRequest{Name: c.Name, Password: password})
	return identities.Show(s, resp, err)
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Identities().ListUsers(s.Ctx, &hizov1.ListIdentitiesRequest{})
	return s.ShowResult(l, err, identities.Table(l.GetIdentities()...))
}

type enableCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

func (c *enableCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Identities().DisableUser(s.Ctx, &hizov1.DisableRequest{Name: c.Name, Enable: true})
	return identities.Show(s, resp, err)
}

type passwordCmd struct {
	Name          string `arg:"" help:"Name of the user."`
	PasswordStdin bool   `help:"Read the new password from standard input. To change your own, put the current password on the first line."`
}

func (c *passwordCmd) Run(s *cli.Session, cl *client.Client) error {
	me, err := cl.Auth().WhoAmI(s.Ctx, &hizov1.WhoAmIRequest{})
	if err != nil {
		return err
	}
	current, password, err := c.passwords(s, me.GetPrincipal() == "user/"+c.Name)
	defer clear(current)
	defer clear(password)
	if err != nil {
		return err
	}
	resp, err := cl.Identities().SetPassword(s.Ctx, &hizov1.SetPasswordRequest{
		Name: c.Name, Password: password, Current: current,
	})
	return identities.Show(s, resp, err)
}

// passwords reads the new password. If the user is changing their own password, it reads the
// current password first.
func (c *passwordCmd) passwords(s *cli.Session, own bool) (current, password []byte, err error) {
	if own && c.PasswordStdin {
		both, err := s.ReadStdinSecret("The current password, and the new one")
		current, password, two := bytes.Cut(both, []byte("\n"))
		if err == nil && !two {
			err = errors.New("your own password is changed with the current one: pass the current one in the first line and the new one in the second")
		}
		return bytes.TrimSuffix(current, []byte("\r")), password, err
	}
	if own {
		if current, err = s.ReadPassword("Current password of "+c.Name, false, false); err != nil {
			return nil, nil, err
		}
	}
	password, err = s.ReadPassword("New password of "+c.Name, c.PasswordStdin, true)
	return current, password, err
}

type showCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

func (c *showCmd) Run(s *cli.Session, cl *client.Client) error {
	return identities.Describe(s, cl, "user/"+strings.TrimPrefix(c.Name, "user/"))
}

type stopCmd struct {
	Name string `arg:"" help:"Name of the user."`
	identities.StopFlags
}

func (c *stopCmd) Run(s *cli.Session, cl *client.Client) error {
	return c.Stop(s, cl, "user/"+strings.TrimPrefix(c.Name, "user/"))
}
