package postgres

import (
	"cmp"
	"context"
	"crypto/rand"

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

// Destinations implements target.Destinations.
func (users) Destinations(config map[string]string) []string {
	c, _ := readUserOptions(config) // Check reports invalid options
	return target.HostPorts(addressesOf(c.hosts))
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
	if err := s.terminateAbandoned(ctx, c.SessionName()); err != nil {
		s.close()
		return nil, nil, err
	}
	return c, s, nil
}

func (c *userCall) connect(ctx context.Context, at server) (*session, error) {
	return openPrepared(ctx, c.Step, at, c.Admin, c.SessionName())
}

func (users) Create(ctx context.Context, u target.User) error {
	c, s, err := beginUserCall(ctx, u, "create")
	if err != nil {
		return err
	}
	defer s.close()
	if c.creation == "" {
		return s.withRoleLock(ctx, u.Name, func() error { return c.create(ctx, s) })
	}
	return c.changePrivileges(ctx, s, func() error { return c.create(ctx, s) })
}

// create creates the role and grants its privileges, in the caller's transaction.
func (c *userCall) create(ctx context.Context, s *session) error {
	salt := scramSalt{make([]byte, 16), s.iterations()}
	rand.Read(salt.bytes)
	v, err := verifier(c.User.Password, salt)
	if err != nil {
		return c.Permanent("cannot derive a SCRAM verifier from the password")
	}
	exists, open, err := s.role(ctx, c.User.Name)
	if err != nil {
		return err
	}
	verb := `CREATE`
	if exists {
		verb = `ALTER`
	}
	err = s.exec(ctx, verb+c.fill(` ROLE {{name}} LOGIN VALID UNTIL {{expires}} `)+passwordClause(v))
	switch {
	case sqlState(err) == "42501" && !exists:
		return c.Permanent("permission denied: the administrator needs CREATEROLE (SQLSTATE 42501)")
	case err != nil, open, c.creation == "":
		return err // if the role could already log in, an earlier call has run the "creation" statements
	}
	return c.runOption(ctx, s, "creation", c.creation)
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
	return target.RetrySkipped(ctx, c.dropEverywhere)
}

func (c *userCall) dropEverywhere(ctx context.Context) (err error) {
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
		if !isDown(err) || holders == nil {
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

// disableRole sets NOLOGIN for the role, and terminates its sessions. The role's own sessions must
// not be able to block this, and they can hold advisory locks. So NOLOGIN is set in a separate
// transaction that takes no advisory lock.
func (c *userCall) disableRole(ctx context.Context, s *session) (exists bool, err error) {
	name := c.User.Name
	if err := s.terminateAbandoned(ctx, c.SessionName()); err != nil {
		return false, err
	}
	if exists, _, err = s.role(ctx, name); err == nil && !exists {
		// Take the role's lock before checking again, in case another administrator's session is
		// still creating the role.
		err = s.withRoleLock(ctx, name, func() (err error) {
			exists, _, err = s.role(ctx, name)
			return err
		})
	}
	if err != nil || !exists {
		return false, describeError(ctx, c.Step, s.server.Address, err, name)
	}
	// Terminate the role's sessions before ALTER ROLE as well as after it. A session could
	// otherwise block ALTER ROLE by leaving a change of its own password uncommitted.
	joined := s.transact(ctx, name, func() error {
		if err := s.exec(ctx, c.joinUser(s)); err != nil {
			return err
		}
		_, _, err := s.value(ctx, signalSessions+`usename = $1`, name)
		return err
	})
	err = s.transact(ctx, name, func() error { return s.exec(ctx, c.fill(`ALTER ROLE {{name}} NOLOGIN`)) })
	switch err = cmp.Or(err, joined); sqlState(err) {
	case "42704": // a concurrent call has dropped the role
		return false, nil
	case "42501":
		return true, c.Permanent("permission denied: %s cannot drop %s (SQLSTATE 42501): it needs CREATEROLE, INHERIT and, since PostgreSQL 16, ADMIN OPTION on the user", s.user, name)
	}
	if err != nil {
		return true, describeError(ctx, c.Step, s.server.Address, err, name)
	}
	return true, s.disconnect(ctx, name)
}

// joinUser returns the statement that makes the administrator a member of the lease's role, so that
// it inherits that role's privileges. An administrator that is not a superuser needs them to
// terminate the role's sessions and reassign its objects.
func (c *userCall) joinUser(s *session) string {
	if s.version() >= 16 {
		return c.fill(`GRANT {{name}} TO CURRENT_USER WITH INHERIT TRUE`)
	}
	return c.fill(`GRANT {{name}} TO CURRENT_USER`)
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
	return s.disconnect(ctx, c.User.Name)
}

func (c *userCall) drop(ctx context.Context, s *session) error {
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
	return c.changePrivileges(ctx, s, func() error { return c.dropRole(ctx, s) })
}

// dropRole revokes the role's privileges and drops it, in the caller's transaction.
func (c *userCall) dropRole(ctx context.Context, s *session) error {
	if exists, _, err := s.role(ctx, c.User.Name); err != nil || !exists {
		return err
	}
	if err := c.revoke(ctx, s); err != nil {
		return err
	}
	return s.exec(ctx, c.fill(`DROP ROLE {{name}}`))
}

// revokeInDatabase removes the role's objects and privileges in another database.
func (c *userCall) revokeInDatabase(ctx context.Context, server server) error {
	s, err := c.connect(ctx, server)
	if err != nil {
		return err
	}
	defer s.close()
	return c.changePrivileges(ctx, s, func() error { return c.revoke(ctx, s) })
}

func (c *userCall) revoke(ctx context.Context, s *session) error {
	if c.revocation != "" {
		return c.runOption(ctx, s, "revocation", c.revocation)
	}
	name, owner := quoteName(c.User.Name), `CURRENT_USER`
	if c.owner != "" {
		owner = quoteName(c.owner)
	}
	// REASSIGN OWNED runs first and leaves the role without objects. DROP OWNED then has no objects
	// to drop, and only revokes the role's privileges.
	err := s.exec(ctx, `REASSIGN OWNED BY `+name+` TO `+owner+`; DROP OWNED BY `+name)
	switch code := sqlState(err); {
	case code == "42704" && c.owner != "":
		return c.Permanent("the role %s of option owner does not exist (SQLSTATE %s)", c.owner, code)
	case code == "42501" && c.owner != "":
		return c.Permanent("permission denied (SQLSTATE %s): the administrator needs membership in %s (option owner) with INHERIT, and that role needs CREATE where the user has objects", code, c.owner)
	case code == "42501":
		return c.Permanent("permission denied (SQLSTATE %s): the administrator needs INHERIT, and CREATE where the user has objects", code)
	}
	return err
}

func (c *userCall) fill(text string) string {
	return target.FillTemplate(text, quoteName(c.User.Name), validUntil(c.User))
}

// role reports whether a role exists, and whether it can log in.
func (p *session) role(ctx context.Context, name string) (exists, open bool, err error) {
	login, exists, err := p.value(ctx, `SELECT rolcanlogin FROM pg_roles WHERE rolname = $1`, name)
	return exists, login == "t", err
}

func validUntil(u target.User) string { return target.SQLTimestamp(u.Expires)[:20] + `+00'` }
