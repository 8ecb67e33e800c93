package user

import (
	"bufio"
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
	Name string   `arg:"" help:"Name of the user."`
	End  []string `xor:"grants" placeholder:"NAME" help:"End these things that the person made, and the logins by them. \"all\" ends everything that the command lists."`
	Keep bool     `xor:"grants" help:"Leave everything that the person made."`
}

const endAll = "all"

// Run shows what the person made before anything changes. It disables the person before it ends any of that, because the
// person could make something new until then.
func (c *disableCmd) Run(s *cli.Session, cl *client.Client) error {
	grants, err := c.grants(s, cl)
	if err != nil {
		return err
	}
	end, err := c.choose(s, grants)
	if err != nil {
		return err
	}
	i, err := cl.Identities().DisableUser(s.Ctx, &hizov1.DisableRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return errors.Join(identities.Show(s, i, nil), c.endGrants(s, cl, end), c.showLeft(s, cl))
}

// showLeft lists what still works. Only this list is final, because the person can't make anything any more.
func (c *disableCmd) showLeft(s *cli.Session, cl *client.Client) error {
	l, err := cl.Identities().ListGrants(s.Ctx, &hizov1.ListGrantsRequest{User: c.Name})
	if e, ok := errors.AsType[*client.Error](err); ok && e.Reason == hizov1.ReasonUnauthenticated {
		s.Note("your login has ended: another SecurityEngineer sees what is left with `hizo user disable %s`", c.Name)
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s is disabled: list what is left: %w", c.Name, err)
	}
	if len(l.GetGrants()) > 0 {
		showGrants(s, l.GetGrants())
		s.Note("these still work: end them with `hizo user disable %s --end NAME`", c.Name)
	}
	return c.showToCheck(s, cl)
}

// showToCheck names what the person set up for others. Each could be a way back in: a second account of the person, or a server of the
// person that gets values. --end leaves them, because ending them all would lock colleagues out and stop rotations.
func (c *disableCmd) showToCheck(s *cli.Session, cl *client.Client) error {
	person := "user/" + c.Name
	roles, errRoles := cl.Identities().ListRoles(s.Ctx, &hizov1.ListRolesRequest{})
	for _, b := range roles.GetBindings() {
		if b.GetBy() == person && b.GetPrincipal() != person {
			s.Note("check: %s gave the role %s to %s. Is that another person?", c.Name, b.GetRole(), b.GetPrincipal())
		}
	}
	rotations, errRotations := cl.Rotations().List(s.Ctx, &hizov1.ListRotationsRequest{})
	for _, r := range rotations.GetRotations() {
		if r.GetBy() == person {
			s.Note("check: %s set the rotation of %s/%s. Is its target yours?", c.Name, r.GetVault(), r.GetPath())
		}
	}
	return errors.Join(errRoles, errRotations)
}

func showGrants(s *cli.Session, grants []*hizov1.Grant) {
	var list strings.Builder
	grantTable(grants).Write(&list)
	fmt.Fprint(s.Stderr, list.String())
}

func (c *disableCmd) grants(s *cli.Session, cl *client.Client) ([]*hizov1.Grant, error) {
	l, err := cl.Identities().ListGrants(s.Ctx, &hizov1.ListGrantsRequest{User: c.Name})
	return l.GetGrants(), err
}

// choose returns the names of what is to end.
func (c *disableCmd) choose(s *cli.Session, grants []*hizov1.Grant) ([]string, error) {
	switch {
	case c.Keep:
		return nil, nil
	case len(c.End) > 0:
		return find(grants, c.End)
	case len(grants) == 0:
		return nil, nil
	}
	showGrants(s, grants)
	if !s.Interactive() {
		return nil, fmt.Errorf("nothing was changed: %s made what is listed above, and it still works when %s is disabled. Pass --end all, --end NAME, or --keep", c.Name, c.Name)
	}
	fmt.Fprintf(s.Stderr, "%s made these, and they still work when %s is disabled. Which of them shall end? Type all, none, or names: ", cli.Printable(c.Name), cli.Printable(c.Name))
	line, err := s.Interruptible(func() ([]byte, error) { return bufio.NewReader(s.Stdin).ReadBytes('\n') })
	if err != nil {
		return nil, err
	}
	names := strings.FieldsFunc(string(line), func(r rune) bool { return strings.ContainsRune(" ,\t\r\n", r) })
	switch {
	case len(names) == 0:
		return nil, errors.New("nothing was typed, and nothing was changed")
	case len(names) == 1 && names[0] == "none":
		return nil, nil
	}
	return find(grants, names)
}

// find returns the full names of grants. A name may be cut, as the table shows it.
func find(grants []*hizov1.Grant, names []string) ([]string, error) {
	if len(names) == 1 && names[0] == endAll {
		return names, nil
	}
	var out []string
	for _, n := range names {
		at := slices.IndexFunc(grants, func(g *hizov1.Grant) bool { return g.GetName() == n || shortGrant(g) == n })
		if at < 0 {
			return nil, fmt.Errorf("nothing was changed: %q is not among what this person made", n)
		}
		out = append(out, grants[at].GetName())
	}
	return out, nil
}

// endGrants ends what was chosen. It goes on after an error, and says at the end what still works.
func (c *disableCmd) endGrants(s *cli.Session, cl *client.Client, names []string) error {
	all := len(names) == 1 && names[0] == endAll
	var failed []error
	for {
		if all { // anew, because the person may have made something until a moment ago
			grants, err := c.grants(s, cl)
			if err != nil {
				return fmt.Errorf("%s is disabled, and nothing else has ended: run the command again: %w", c.Name, err)
			}
			names = names[:0]
			for _, g := range grants {
				names = append(names, g.GetName())
			}
		}
		failed = failed[:0]
		for _, n := range names {
			if _, err := cl.Identities().RevokeGrant(s.Ctx, &hizov1.RevokeGrantRequest{User: c.Name, Grant: n}); err != nil {
				failed = append(failed, fmt.Errorf("%s still works: %w", n, err))
				continue
			}
			s.Note("ended %s", n)
		}
		if !all || len(failed) == len(names) { // none is left, or only what can't end
			return errors.Join(failed...)
		}
	}
}

// shortGrant cuts the hash in the name of a credential.
func shortGrant(g *hizov1.Grant) string {
	const digits = 12
	kind, hash, _ := strings.Cut(g.GetName(), "/")
	switch kind {
	case "secret-id", "certificate", "join-token":
		return kind + "/" + hash[:min(digits, len(hash))]
	}
	return g.GetName()
}

func grantTable(grants []*hizov1.Grant) cli.Table {
	t := cli.Table{Head: []string{"NAME", "LETS IN OR PERMITS", "LAST USED", "ENDS"}}
	for _, g := range grants {
		t.Add(shortGrant(g), g.GetAllows(), cli.FormatTime(g.GetUsedUnix()), cli.FormatTime(g.GetExpiresUnix()))
	}
	return t
}
