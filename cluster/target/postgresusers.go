package target

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
)

// postgresUsers makes PostgreSQL roles for leases.
//
// Create makes the role and runs the statements of option creation in one transaction. So the role exists with all its rights
// or not at all. VALID UNTIL has the server refuse new logins after the lease, even if the cluster is down.
//
// Drop begins with NOLOGIN: if it stops in the middle, nobody can log in all the same. Then it ends the role's sessions. What
// the role owns goes to the administrator (or to option owner), and its rights are taken back, in every database that option
// databases names. Option revocation replaces this last part.
type postgresUsers struct{}

// NewPostgresUsers makes the users of kind "postgresql".
func NewPostgresUsers() Users { return postgresUsers{} }

// pgUserCall is one call.
type pgUserCall struct {
	userCall
	hosts      []pgServer
	databases  []string // where the role may own objects, beside the database that is connected to
	owner      string   // who gets the objects
	creation   string
	revocation string
}

func readPostgresUsers(config map[string]string) (*pgUserCall, error) {
	o := read(config)
	c := &pgUserCall{
		hosts: o.postgres("host", o.address(pgPort)), databases: o.list("databases"), owner: o.text("owner", ""),
		creation: o.template("creation"), revocation: o.template("revocation"),
	}
	if c.owner != "" && c.revocation != "" {
		o.fail("options owner and revocation exclude each other")
	}
	return c, o.done()
}

func (postgresUsers) Check(config map[string]string) error {
	_, err := readPostgresUsers(config)
	return err
}

func beginPostgresUsers(ctx context.Context, u User, name string) (*pgUserCall, *pgSession, error) {
	c, err := readPostgresUsers(u.Config)
	if err := c.begin("postgresql", name, u, err); err != nil {
		return nil, nil, err
	}
	found := pgFind(ctx, c.step, c.hosts, false, c.connect)
	s, err := found.only()
	if err != nil {
		return nil, nil, err
	}
	// Other sessions for this user are of a leader that was stopped, and may hold the lock.
	if err := s.terminate(ctx, `application_name = $1`, c.session()); err != nil {
		s.close()
		return nil, nil, err
	}
	return c, s, nil
}

func (c *pgUserCall) connect(ctx context.Context, at pgServer) (*pgSession, error) {
	return pgConnect(ctx, c.step, at, c.admin, c.session())
}

func (postgresUsers) Create(ctx context.Context, u User) error {
	c, s, err := beginPostgresUsers(ctx, u, "create")
	if err != nil {
		return err
	}
	defer s.close()
	salt := make([]byte, 16)
	rand.Read(salt)
	v, err := verifier(u.Password, salt)
	if err != nil {
		return c.permanent("the password does not make a SCRAM verifier")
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
		if err := s.exec(ctx, verb+pgName(u.Name)+` LOGIN `+pgPassword(v)+` VALID UNTIL `+pgTime(u)); err != nil || open || c.creation == "" {
			return err // a role that may log in has got its rights already
		}
		return c.statements(s.exec(ctx, c.fill(c.creation)), "creation")
	})
}

func (postgresUsers) Renew(ctx context.Context, u User) error {
	_, s, err := beginPostgresUsers(ctx, u, "renew")
	if err != nil {
		return err
	}
	defer s.close()
	return s.locked(ctx, u.Name, func() error {
		return s.exec(ctx, `ALTER ROLE `+pgName(u.Name)+` VALID UNTIL `+pgTime(u))
	})
}

// Drop drops the role at every server that takes writes: after a fail-over, the former primary may run beside the new one.
func (postgresUsers) Drop(ctx context.Context, u User) error {
	c, err := readPostgresUsers(u.Config)
	if err := c.begin("postgresql", "drop", u, err); err != nil {
		return err
	}
	found := pgFind(ctx, c.step, c.hosts, true, c.connect)
	defer found.close()
	if len(found.primaries) == 0 {
		return found.failure()
	}
	var holders []*pgSession
	var mark error
	for _, s := range found.primaries {
		exists, failed := c.shutOut(ctx, s)
		if err = cmp.Or(err, failed); failed == nil {
			mark = ErrPartly
		}
		if exists {
			holders = append(holders, s)
		}
	}
	if err == nil {
		err = c.finishDrop(ctx, found, holders)
	}
	return amended(err, mark, "")
}

// finishDrop ends the role's sessions at the standbys, and drops it at the primaries that have it.
func (c *pgUserCall) finishDrop(ctx context.Context, found pgFound, holders []*pgSession) (err error) {
	for _, s := range found.standbys {
		err = cmp.Or(err, c.shutOutAtStandby(ctx, s))
	}
	if err != nil {
		return err
	}
	for _, err := range found.errs {
		// A server that runs may have sessions of the role. A server that is down may have made the role just before a fail-over.
		if !errors.Is(err, errPgDown) || holders == nil {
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

// shutOut forbids the role to log in, and ends its sessions.
func (c *pgUserCall) shutOut(ctx context.Context, s *pgSession) (exists bool, err error) {
	if err := s.terminate(ctx, `application_name = $1`, c.session()); err != nil {
		return false, err
	}
	err = s.locked(ctx, c.u.Name, func() error {
		if exists, _, err = s.role(ctx, c.u.Name); err != nil || !exists {
			return err
		}
		// Without this membership, only a superuser could end the role's sessions and reassign its objects.
		return s.exec(ctx, c.fill(`ALTER ROLE {{name}} NOLOGIN; GRANT {{name}} TO CURRENT_USER`))
	})
	if err != nil || !exists {
		return false, err
	}
	return true, s.terminate(ctx, `usename = $1`, c.u.Name)
}

// shutOutAtStandby waits until a standby has replayed shutOut, and ends the role's sessions there. They would outlive the role.
func (c *pgUserCall) shutOutAtStandby(ctx context.Context, s *pgSession) error {
	err := pgAwait(ctx, func() error {
		_, open, err := s.role(ctx, c.u.Name)
		if open {
			return c.passing(errPgBehind, "the standby %s still lets %s in: its replay is behind", s.server, c.u.Name)
		}
		return pgError(ctx, c.step, s.server.address, err, c.u.Name)
	})
	if err != nil {
		return err
	}
	return s.terminate(ctx, `usename = $1`, c.u.Name)
}

func (c *pgUserCall) drop(ctx context.Context, s *pgSession) error {
	u, name := c.u, pgName(c.u.Name)
	for _, database := range c.databases {
		if database == s.server.database {
			continue
		}
		server := s.server
		server.database = database
		if err := c.dispossess(ctx, server); err != nil {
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

// dispossess takes everything that the role has in another database.
func (c *pgUserCall) dispossess(ctx context.Context, server pgServer) error {
	s, err := c.connect(ctx, server)
	if err != nil {
		return err
	}
	defer s.close()
	return s.locked(ctx, c.u.Name, func() error { return c.revoke(ctx, s) })
}

func (c *pgUserCall) revoke(ctx context.Context, s *pgSession) error {
	if c.revocation != "" {
		return c.statements(s.exec(ctx, c.fill(c.revocation)), "revocation")
	}
	name, owner := pgName(c.u.Name), `CURRENT_USER`
	if c.owner != "" {
		owner = pgName(c.owner)
	}
	// DROP OWNED would drop objects. After REASSIGN OWNED there are none, so it takes back rights only.
	return s.exec(ctx, `REASSIGN OWNED BY `+name+` TO `+owner+`; DROP OWNED BY `+name)
}

func (c *pgUserCall) fill(text string) string { return fill(text, pgName(c.u.Name), pgTime(c.u)) }

// statements describes the error of an option's statements. If the server refuses a statement, the error names the option.
func (c *pgUserCall) statements(err error, option string) error {
	classes := []string{"42", "3D", "3F", "22", "0L", "0P"} // syntax and access, names, data, grants, roles
	if e := sqlState(err); e != "" && slices.Contains(classes, e[:2]) {
		return c.permanent("the server refuses a statement of option %s (SQLSTATE %s)", option, e)
	}
	return err
}

// role says whether a role exists, and whether it may log in.
func (p *pgSession) role(ctx context.Context, name string) (exists, open bool, err error) {
	login, exists, err := p.value(ctx, `SELECT rolcanlogin FROM pg_roles WHERE rolname = $1`, name)
	return exists, login == "t", err
}

func pgTime(u User) string { return timestamp(u.Expires)[:20] + `+00'` }
