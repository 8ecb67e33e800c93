package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// users makes PostgreSQL roles for leases.
//
// Create makes the role and runs the statements of option creation in one transaction. So the role exists with all its rights
// or not at all. VALID UNTIL has the server refuse new logins after the lease, even if the cluster is down.
//
// Drop begins with NOLOGIN: if it stops in the middle, nobody can log in all the same. Then it ends the role's sessions. What
// the role owns goes to the administrator (or to option owner), and its rights are taken back, in every database that option
// databases names. Option revocation replaces this last part.
type users struct{}

// NewUsers returns the manager of lease users of kind "postgresql".
func NewUsers() target.Users { return users{} }

// UserCall is one call.
type userCall struct {
	target.UserCall
	hosts      []server
	databases  []string // where the role may own objects, beside the database that is connected to
	owner      string   // who gets the objects
	creation   string
	revocation string
}

func readUserOptions(config map[string]string) (*userCall, error) {
	o := target.ReadOptions(config)
	c := &userCall{
		hosts: readServers(o, "host", o.Address(defaultPort)), databases: o.List("databases"), owner: o.Text("owner", ""),
		creation: o.Template("creation"), revocation: o.Template("revocation"),
	}
	if c.owner != "" && c.revocation != "" {
		o.Fail("options owner and revocation exclude each other")
	}
	return c, o.Err()
}

func (users) Check(config map[string]string) error {
	_, err := readUserOptions(config)
	return err
}

func beginUserCall(ctx context.Context, u target.User, name string) (*userCall, *session, error) {
	c, err := readUserOptions(u.Config)
	if err := c.Begin("postgresql", name, u, err); err != nil {
		return nil, nil, err
	}
	found := discover(ctx, c.Step, c.hosts, false, c.connect)
	s, err := found.only()
	if err != nil {
		return nil, nil, err
	}
	// Other sessions for this user are of a leader that was stopped, and may hold the lock.
	if err := s.terminate(ctx, `application_name = $1`, c.SessionName()); err != nil {
		s.close()
		return nil, nil, err
	}
	return c, s, nil
}

func (c *userCall) connect(ctx context.Context, at server) (*session, error) {
	return openSession(ctx, c.Step, at, c.Admin, c.SessionName())
}

func (users) Create(ctx context.Context, u target.User) error {
	c, s, err := beginUserCall(ctx, u, "create")
	if err != nil {
		return err
	}
	defer s.close()
	salt := make([]byte, 16)
	rand.Read(salt)
	v, err := verifier(u.Password, salt)
	if err != nil {
		return c.Permanent("the password does not make a SCRAM verifier")
	}
	return s.locked(ctx, u.Name, func() error {
		exists, open, err := s.role(ctx, u.Name)
		if err != nil {
			return err
		}
		verb := `CREATE ROLE `
		if exists {
			verb = `ALTER ROLE `
		}
		if err := s.exec(ctx, verb+quoteName(u.Name)+` LOGIN `+passwordClause(v)+` VALID UNTIL `+validUntil(u)); err != nil || open || c.creation == "" {
			return err // a role that may log in has got its rights already
		}
		return c.statements(s.exec(ctx, c.fill(c.creation)), "creation")
	})
}

func (users) Renew(ctx context.Context, u target.User) error {
	_, s, err := beginUserCall(ctx, u, "renew")
	if err != nil {
		return err
	}
	defer s.close()
	return s.locked(ctx, u.Name, func() error {
		return s.exec(ctx, `ALTER ROLE `+quoteName(u.Name)+` VALID UNTIL `+validUntil(u))
	})
}

// Drop drops the role at every server that takes writes: after a fail-over, the former primary may run beside the new one.
func (users) Drop(ctx context.Context, u target.User) error {
	c, err := readUserOptions(u.Config)
	if err := c.Begin("postgresql", "drop", u, err); err != nil {
		return err
	}
	found := discover(ctx, c.Step, c.hosts, true, c.connect)
	defer found.close()
	if len(found.primaries) == 0 {
		return found.failure()
	}
	var holders []*session
	var mark error
	for _, s := range found.primaries {
		exists, failed := c.disableRole(ctx, s)
		if err = cmp.Or(err, failed); failed == nil {
			mark = target.ErrPartly
		}
		if exists {
			holders = append(holders, s)
		}
	}
	if err == nil {
		err = c.finishDrop(ctx, found, holders)
	}
	return target.Annotate(err, mark, "")
}

// finishDrop ends the role's sessions at the standbys, and drops it at the primaries that have it.
func (c *userCall) finishDrop(ctx context.Context, found discovery, holders []*session) (err error) {
	for _, s := range found.standbys {
		err = cmp.Or(err, c.disableRoleAtStandby(ctx, s))
	}
	if err != nil {
		return err
	}
	for _, err := range found.errs {
		// A server that runs may have sessions of the role. A server that is down may have made the role just before a fail-over.
		if !errors.Is(err, errDown) || holders == nil {
			return err
		}
	}
	for _, s := range holders {
		if err := c.drop(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// disableRole forbids the role to log in, and ends its sessions.
func (c *userCall) disableRole(ctx context.Context, s *session) (exists bool, err error) {
	if err := s.terminate(ctx, `application_name = $1`, c.SessionName()); err != nil {
		return false, err
	}
	err = s.locked(ctx, c.User.Name, func() error {
		if exists, _, err = s.role(ctx, c.User.Name); err != nil || !exists {
			return err
		}
		// Without this membership, only a superuser could end the role's sessions and reassign its objects.
		return s.exec(ctx, c.fill(`ALTER ROLE {{name}} NOLOGIN; GRANT {{name}} TO CURRENT_USER`))
	})
	if err != nil || !exists {
		return false, err
	}
	return true, s.terminate(ctx, `usename = $1`, c.User.Name)
}

// disableRoleAtStandby waits until a standby has replayed disableRole, and ends the role's sessions there. They would outlive the role.
func (c *userCall) disableRoleAtStandby(ctx context.Context, s *session) error {
	err := retryWhileBehind(ctx, func() error {
		_, open, err := s.role(ctx, c.User.Name)
		if open {
			return c.Transient(errBehind, "the standby %s still lets %s in: its replay is behind", s.server, c.User.Name)
		}
		return describeError(ctx, c.Step, s.server.Address, err, c.User.Name)
	})
	if err != nil {
		return err
	}
	return s.terminate(ctx, `usename = $1`, c.User.Name)
}

func (c *userCall) drop(ctx context.Context, s *session) error {
	u, name := c.User, quoteName(c.User.Name)
	for _, database := range c.databases {
		if database == s.server.database {
			continue
		}
		server := s.server
		server.database = database
		if err := c.revokeInDatabase(ctx, server); err != nil {
			return err
		}
	}
	return s.locked(ctx, u.Name, func() error {
		if exists, _, err := s.role(ctx, u.Name); err != nil || !exists {
			return err
		}
		if err := c.revoke(ctx, s); err != nil {
			return err
		}
		return s.exec(ctx, `DROP ROLE `+name)
	})
}

// revokeInDatabase takes everything that the role has in another database.
func (c *userCall) revokeInDatabase(ctx context.Context, server server) error {
	s, err := c.connect(ctx, server)
	if err != nil {
		return err
	}
	defer s.close()
	return s.locked(ctx, c.User.Name, func() error { return c.revoke(ctx, s) })
}

func (c *userCall) revoke(ctx context.Context, s *session) error {
	if c.revocation != "" {
		return c.statements(s.exec(ctx, c.fill(c.revocation)), "revocation")
	}
	name, owner := quoteName(c.User.Name), `CURRENT_USER`
	if c.owner != "" {
		owner = quoteName(c.owner)
	}
	// DROP OWNED would drop objects. After REASSIGN OWNED there are none, so it takes back rights only.
	return s.exec(ctx, `REASSIGN OWNED BY `+name+` TO `+owner+`; DROP OWNED BY `+name)
}

func (c *userCall) fill(text string) string {
	return target.FillTemplate(text, quoteName(c.User.Name), validUntil(c.User))
}

// statements describes the error of an option's statements. If the server refuses a statement, the error names the option.
func (c *userCall) statements(err error, option string) error {
	classes := []string{"42", "3D", "3F", "22", "0L", "0P"} // syntax and access, names, data, grants, roles
	if e := sqlState(err); e != "" && slices.Contains(classes, e[:2]) {
		return c.Permanent("the server refuses a statement of option %s (SQLSTATE %s)", option, e)
	}
	return err
}

// role says whether a role exists, and whether it may log in.
func (p *session) role(ctx context.Context, name string) (exists, open bool, err error) {
	login, exists, err := p.value(ctx, `SELECT rolcanlogin FROM pg_roles WHERE rolname = $1`, name)
	return exists, login == "t", err
}

func validUntil(u target.User) string { return target.SQLTimestamp(u.Expires)[:20] + `+00'` }
