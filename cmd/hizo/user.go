package main

import (
	"bytes"
	"errors"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type userCmd struct {
	Create   userCreateCmd   `cmd:"" help:"Create a person's identity."`
	List     userListCmd     `cmd:"" help:"List people."`
	Disable  userDisableCmd  `cmd:"" help:"Disable a person. Their logins end immediately, and you decide about what they made."`
	Enable   userEnableCmd   `cmd:"" help:"Enable a disabled person again."`
	Password userPasswordCmd `cmd:"" help:"Set a person's password."`
	Link     userLinkCmd     `cmd:"" help:"Make a one-time link with which another person adds a passkey on the web page."`
}

// showIdentity shows the user or workload that a call returned, or returns the call's error.
func (s *session) showIdentity(i *hizov1.Identity, err error) error {
	return s.showResult(i, err, identityTable(i))
}

func identityTable(all ...*hizov1.Identity) table {
	t := table{head: []string{"PRINCIPAL", "ROLES", "DISABLED", "CREATED"}}
	for _, i := range all {
		t.add(i.GetPrincipal(), orDash(strings.Join(i.GetRoles(), ", ")), yesNo(i.GetDisabled()), clock(i.GetCreatedUnix()))
	}
	return t
}

type userCreateCmd struct {
	Name          string `arg:"" help:"Name of the new user."`
	PasswordStdin bool   `xor:"password" help:"Read the password from standard input."`
	NoPassword    bool   `xor:"password" help:"Create the user without a password."`
}

func (c *userCreateCmd) Run(s *session, cl *client.Client) error {
	var password []byte
	if !c.NoPassword {
		var err error
		if password, err = s.password("Password of "+c.Name, c.PasswordStdin, true); err != nil {
			return err
		}
		defer clear(password)
	}
	return s.showIdentity(cl.Identities().CreateUser(s.ctx, &hizov1.CreateUserRequest{Name: c.Name, Password: password}))
}

type userListCmd struct{}

func (userListCmd) Run(s *session, cl *client.Client) error {
	l, err := cl.Identities().ListUsers(s.ctx, &hizov1.ListIdentitiesRequest{})
	return s.showResult(l, err, identityTable(l.GetIdentities()...))
}

type userEnableCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

func (c *userEnableCmd) Run(s *session, cl *client.Client) error {
	return s.showIdentity(cl.Identities().DisableUser(s.ctx, &hizov1.DisableRequest{Name: c.Name, Enable: true}))
}

type userPasswordCmd struct {
	Name          string `arg:"" help:"Name of the user."`
	PasswordStdin bool   `help:"Read the new password from standard input. For your own password, put the current one in the line before it."`
}

func (c *userPasswordCmd) Run(s *session, cl *client.Client) error {
	me, err := cl.Auth().WhoAmI(s.ctx, &hizov1.WhoAmIRequest{})
	if err != nil {
		return err
	}
	current, password, err := c.passwords(s, me.GetPrincipal() == "user/"+c.Name)
	defer clear(current)
	defer clear(password)
	if err != nil {
		return err
	}
	return s.showIdentity(cl.Identities().SetPassword(s.ctx, &hizov1.SetPasswordRequest{Name: c.Name, Password: password, Current: current}))
}

// passwords reads the new password and, for the caller's own user, the current one before it.
func (c *userPasswordCmd) passwords(s *session, own bool) (current, password []byte, err error) {
	if own && c.PasswordStdin {
		both, err := s.stdinSecret("The current password, and the new one")
		current, password, two := bytes.Cut(both, []byte("\n"))
		if err == nil && !two {
			err = errors.New("your own password is changed with the current one: pass the current one in the first line and the new one in the second")
		}
		return bytes.TrimSuffix(current, []byte("\r")), password, err
	}
	if own {
		if current, err = s.password("Current password of "+c.Name, false, false); err != nil {
			return nil, nil, err
		}
	}
	password, err = s.password("New password of "+c.Name, c.PasswordStdin, true)
	return current, password, err
}
