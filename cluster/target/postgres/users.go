package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// users manages PostgreSQL roles for leases.
//
// Create creates the role and runs the statements of the "creation" option in one transaction, so
// the role exists with all its privileges or not at all. The role has a VALID UNTIL time, so the
// server rejects new logins after the lease expires, even if the Hizo cluster is down.
//
// Drop first sets NOLOGIN, so logins fail even if Drop is interrupted. It then terminates the
// role's sessions. Finally, it revokes the role's privileges and reassigns the role's objects in
// every database of the "databases" option. The objects go to the role in the "owner" option, or by
// default to the administrator. If the "revocation" option is set, its statements replace this
// final step.
type users struct{}

// NewUsers returns the target.Users implementation that manages PostgreSQL roles for leases.
func NewUsers() target.Users { return users{} }

// userCall is the state of one call that creates, renews or drops the database user of a lease.
type userCall struct {
	target.UserCall
	hosts      []server
	databases  []string // further databases in which the role may own objects
	owner      string   // new owner of the role's objects
	creation   string
	revocation string
}

func readUserOptions(config map[string]string) (*userCall, error) {
	o := target.ReadOptions(config)
	c := &userCall{
		hosts: readServers(o, "host", o.Address(defaultPort)), databases: o.List("databases"), owner: o.Text("owner",
			""),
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
	s, err := found.firstPrimary()
	if err != nil {
		return nil, nil, err
	}
	// Terminate other sessions that have the same session name. Such sessions were left behind by a
	// former Raft leader, and may still hold the lock on the role.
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
		return c.Permanent("cannot derive a SCRAM verifier from the password")
	}
	return s.withRoleLock(ctx, u.Name, func() error {
		exists, open, err := s.role(ctx, u.Name)
		if err != nil {
			return err
		}
		verb := `CREATE ROLE `
		if exists {
			verb = `ALTER ROLE `
		}
		if err := s.exec(ctx, verb+quoteName(u.Name)+` LOGIN `+passwordClause(v)+` VALID UNTIL `+
			validUntil(u)); err != nil || open || c.creation == "" {
			// If the role could already log in, an earlier call has run the "creation" statements.
			return err
		}
		return c.describeStatementError(s.exec(ctx, c.fill(c.creation)), "creation")
	})
}

func (users) Renew(ctx context.Context, u target.User) error {
	_, s, err := beginUserCall(ctx, u, "renew")
	if err != nil {
		return err
	}
	defer s.close()
	return s.withRoleLock(ctx, u.Name, func() error {
		return s.exec(ctx, `ALTER ROLE `+quoteName(u.Name)+` VALID UNTIL `+validUntil(u))
	})
}

// Drop drops the role at every writable server, because the former primary may still be running
// after a failover.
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
			mark = target.ErrPartial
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

// finishDrop terminates the role's sessions on the standbys, and then drops the role. The `holders`
// argument lists the primaries on which the role exists.
func (c *userCall) finishDrop(ctx context.Context, found discovery, holders []*session) (err error) {
	for _, s := range found.standbys {
		err = cmp.Or(err, c.disableRoleAtStandby(ctx, s))
	}
	if err != nil {
		return err
	}
	for _, err := range found.errs {
		// Ignore a server's error only if the server is down (so it has no sessions) and the role
		// was found on another server. Otherwise the role or its sessions could be missed.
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

// disableRole sets NOLOGIN for the role, and terminates its sessions.
func (c *userCall) disableRole(ctx context.Context, s *session) (exists bool, err error) {
	if err := s.terminate(ctx, `application_name = $1`, c.SessionName()); err != nil {
		return false, err
	}
	err = s.withRoleLock(ctx, c.User.Name, func() error {
		if exists, _, err = s.role(ctx, c.User.Name); err != nil || !exists {
			return err
		}
		// The GRANT makes the administrator a member of the role. Without that membership, only a
		// superuser could terminate the role's sessions and reassign its objects.
		return s.exec(ctx, c.fill(`ALTER ROLE {{name}} NOLOGIN; GRANT {{name}} TO CURRENT_USER`))
	})
	if err != nil || !exists {
		return false, err
	}
	return true, s.terminate(ctx, `usename = $1`, c.User.Name)
}

// disableRoleAtStandby waits until the NOLOGIN set by disableRole has replicated to a standby. It
// then terminates the role's sessions on the standby, because dropping a role does not close its
// sessions.
func (c *userCall) disableRoleAtStandby(ctx context.Context, s *session) error {
	err := retryWhileBehind(ctx, func() error {
		_, open, err := s.role(ctx, c.User.Name)
		if open {
			return c.Transient(errBehind, "the standby %s still lets %s in: its replay is behind",
				s.server, c.User.Name)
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
	return s.withRoleLock(ctx, u.Name, func() error {
		if exists, _, err := s.role(ctx, u.Name); err != nil || !exists {
			return err
		}
		if err := c.revoke(ctx, s); err != nil {
			return err
		}
		return s.exec(ctx, `DROP ROLE `+name)
	})
}

// revokeInDatabase removes the role's objects and privileges in another database.
func (c *userCall) revokeInDatabase(ctx context.Context, server server) error {
	s, err := c.connect(ctx, server)
	if err != nil {
		return err
	}
	defer s.close()
	return s.withRoleLock(ctx, c.User.Name, func() error { return c.revoke(ctx, s) })
}

func (c *userCall) revoke(ctx context.Context, s *session) error {
	if c.revocation != "" {
		return c.describeStatementError(s.exec(ctx, c.fill(c.revocation)), "revocation")
	}
	name, owner := quoteName(c.User.Name), `CURRENT_USER`
	if c.owner != "" {
		owner = quoteName(c.owner)
	}
	// REASSIGN OWNED runs first and leaves the role without objects. DROP OWNED then has no objects
	// to drop, and only revokes the role's privileges.
	return s.exec(ctx, `REASSIGN OWNED BY `+name+` TO `+owner+`; DROP OWNED BY `+name)
}

func (c *userCall) fill(text string) string {
	return target.FillTemplate(text, quoteName(c.User.Name), validUntil(c.User))
}

// describeStatementError describes an error from running the SQL statements configured in the named
// option. If the server rejected a statement, the returned error names the option.
func (c *userCall) describeStatementError(err error, option string) error {
	// SQLSTATE classes that blame the statement: syntax or access error, unknown database or
	// schema, invalid data, invalid grantor, invalid role.
	classes := []string{"42", "3D", "3F", "22", "0L", "0P"}
	if e := sqlState(err); e != "" && slices.Contains(classes, e[:2]) {
		return c.Permanent("the server rejects a statement of option %s (SQLSTATE %s)", option, e)
	}
	return err
}

// role reports whether a role exists, and whether it can log in.
func (p *session) role(ctx context.Context, name string) (exists, open bool, err error) {
	login, exists, err := p.value(ctx, `SELECT rolcanlogin FROM pg_roles WHERE rolname = $1`, name)
	return exists, login == "t", err
}

func validUntil(u target.User) string { return target.SQLTimestamp(u.Expires)[:20] + `+00'` }
