package user

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/identities"
)

type disableCmd struct {
	Name   string   `arg:"" help:"Name of the user."`
	Revoke []string `xor:"grants" placeholder:"NAME" help:"Revoke these grants that the user created, and the tokens issued through them. Use \"all\" to revoke every listed grant."`
	Keep   bool     `xor:"grants" help:"Keep all grants that the user created."`
}

const revokeAll = "all"

// Run disables a user, and then revokes the selected grants. A grant is access that the user
// created, such as a secret ID or a certificate. The user is disabled first, so that they cannot
// replace the revoked grants.
func (c *disableCmd) Run(s *cli.Session, cl *client.Client) error {
	grants, err := c.grants(s, cl)
	if err != nil {
		return err
	}
	end, err := c.chooseGrants(s, grants)
	if err != nil {
		return err
	}
	i, err := cl.Identities().DisableUser(s.Ctx, &hizov1.DisableRequest{Name: c.Name})
	if err != nil {
		return err
	}
	failed := errors.Join(identities.Show(s, i, nil), c.revokeGrants(s, cl, end))
	_, err = identities.ShowRemainingGrants(s, cl, i.GetPrincipal())
	return errors.Join(failed, err)
}

// grants returns the revocable grants (such as secret IDs and certificates) that the user created.
// These are the valid values of --revoke.
func (c *disableCmd) grants(s *cli.Session, cl *client.Client) ([]*hizov1.Grant, error) {
	l, err := cl.Identities().ListGrants(s.Ctx, &hizov1.ListGrantsRequest{Principal: c.Name})
	return slices.DeleteFunc(l.GetGrants(), func(g *hizov1.Grant) bool { return !g.GetRevocable() }), err
}

// chooseGrants returns the names of the grants to revoke.
func (c *disableCmd) chooseGrants(s *cli.Session, grants []*hizov1.Grant) ([]string, error) {
	switch {
	case c.Keep:
		return nil, nil
	case len(c.Revoke) > 0:
		return resolveGrantNames(grants, c.Revoke)
	case len(grants) == 0:
		return nil, nil
	}
	identities.ShowGrants(s, grants)
	if !s.Interactive() {
		return nil, fmt.Errorf("nothing was changed: %s created the grants above, and they still work when %s is disabled. Pass --revoke all, --revoke NAME, or --keep", c.Name, c.Name)
	}
	line, err := s.ReadLine(fmt.Sprintf("%s created these grants, and they still work when %[1]s is disabled. "+
		"Which should be revoked? Type all, none, or names:", c.Name))
	if err != nil {
		return nil, err
	}
	names := strings.Fields(strings.ReplaceAll(line, ",", " "))
	switch {
	case len(names) == 0:
		return nil, errors.New("nothing was typed, and nothing was changed")
	case len(names) == 1 && names[0] == "none":
		return nil, nil
	}
	return resolveGrantNames(grants, names)
}

// resolveGrantNames returns the full names of grants. It also accepts the abbreviated names that
// the table shows.
func resolveGrantNames(grants []*hizov1.Grant, names []string) ([]string, error) {
	if len(names) == 1 && names[0] == revokeAll {
		return names, nil
	}
	var out []string
	for _, n := range names {
		at := slices.IndexFunc(grants, func(g *hizov1.Grant) bool {
			return g.GetName() == n || identities.ShortGrant(g) == n
		})
		if at < 0 {
			return nil, fmt.Errorf("nothing was changed: %q is not a grant of this user that --revoke accepts", n)
		}
		out = append(out, grants[at].GetName())
	}
	return out, nil
}

// revokeGrants revokes the chosen grants. It continues after a failure, and returns an error for
// each grant that remains valid.
func (c *disableCmd) revokeGrants(s *cli.Session, cl *client.Client, names []string) error {
	all := len(names) == 1 && names[0] == revokeAll
	var failed []error
	for {
		if all { // list the grants again, because the user may have created one just before being disabled
			grants, err := c.grants(s, cl)
			if err != nil {
				return fmt.Errorf("%s is disabled, but some grants may still work: run the command again: %w", c.Name, err)
			}
			names = names[:0]
			for _, g := range grants {
				names = append(names, g.GetName())
			}
		}
		failed = failed[:0]
		for _, n := range names {
			if _, err := cl.Identities().RevokeGrant(s.Ctx,
				&hizov1.RevokeGrantRequest{User: c.Name, Grant: n}); err != nil {
				failed = append(failed, fmt.Errorf("%s still works: %w", n, err))
				continue
			}
			s.Note("revoked %s", n)
		}
		// repeat only for `--revoke all`, and stop when a pass revokes nothing
		if !all || len(failed) == len(names) {
			return errors.Join(failed...)
		}
	}
}
