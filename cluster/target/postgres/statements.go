package postgres

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/cluster/target"
)

// This file runs the statements that grant and revoke the privileges of a lease's user, and
// explains why they fail.

// changePrivileges runs f in a transaction that holds the lock for the lease's user.
//
// PostgreSQL stores all privileges on an object in one catalog row, and fails the later of two
// concurrent transactions that change that row. To avoid this, the transactions of all leases are
// serialized by one advisory lock. A transaction that still conflicts, for example with a schema
// migration, is retried. Any role could hold the advisory lock, so a transaction that waits too
// long for it continues without it.
//
// If the conflicts last until ctx is done, the error wraps target.ErrBusy.
func (c *userCall) changePrivileges(ctx context.Context, s *session, f func() error) error {
	for queue, conflicted := true, false; ; conflicted = true {
		err := s.transact(ctx, c.User.Name, func() error {
			if queue {
				if err := s.exec(ctx, `SET LOCAL lock_timeout = '2s';
					SELECT pg_advisory_xact_lock(hashtextextended('hizo privileges', 0));
					SET LOCAL lock_timeout = '5s'`); err != nil {
					queue = false
					return err
				}
			}
			if err := s.lockRole(ctx, c.User.Name); err != nil {
				return err
			}
			return f()
		})
		switch {
		case err != nil && conflicted && ctx.Err() != nil:
			return c.Transient(target.ErrBusy, "%s takes too long: other sessions are changing the same privileges",
				s.server)
		case !isConflict(err):
			return describeError(ctx, c.Step, s.server.Address, err, c.User.Name)
		}
		_ = target.Pause(ctx) // the next transaction reports the end of ctx
	}
}

// isConflict reports whether a statement failed only because of a concurrent transaction.
func isConflict(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}
	switch e.Code {
	case "40001", "40P01", "55P03": // serialization failure, deadlock, lock timeout
		return true
	case "23505": // CREATE … IF NOT EXISTS in two transactions
		return e.SchemaName == "pg_catalog"
	}
	return e.Code == "XX000" && strings.HasPrefix(e.Message, "tuple concurrently ") // never translated
}

// These patterns extract an object's name from a server error message. They match only plain
// identifiers, so that no other server-supplied text ends up in Hizo's errors.
var (
	deniedRole = regexp.MustCompile(
		`^(?:permission denied to (?:grant|revoke)|must have admin option on) role "([\w-]{1,63})"$`)
	deniedObject = regexp.MustCompile(`^permission denied for ([a-z -]{1,24} [\w-]{1,63})$`)
	notGranted   = regexp.MustCompile(`"([\w-]{1,63})"`)
)

// runOption runs the SQL statements that are configured in the named option. They run with the
// administrator's default search_path. If the server rejects a statement, the error names the
// option and, if possible, the missing privilege.
func (c *userCall) runOption(ctx context.Context, s *session, option, statements string) error {
	err := s.exec(ctx, `SET LOCAL search_path TO DEFAULT; `+c.fill(statements)+"\n; SET LOCAL "+pinSearchPath)
	// Return errors that the statements did not cause unchanged. The SQLSTATE classes below stand
	// for a connection failure, a lack of resources, an operator's intervention, or a system or
	// internal error.
	code := sqlState(err)
	if code == "" || isConflict(err) || slices.Contains([]string{"08", "53", "57", "58", "XX"}, code[:2]) {
		return err
	}
	var needs string
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && code == "42501" {
		needs = "ADMIN OPTION on the roles that it grants, and each privilege WITH GRANT OPTION"
		if m := deniedRole.FindStringSubmatch(e.Message); m != nil {
			needs = "ADMIN OPTION on the role " + m[1]
		} else if m := deniedObject.FindStringSubmatch(e.Message); m != nil {
			needs = "privileges WITH GRANT OPTION on " + m[1]
		}
		needs = ": the administrator needs " + needs
	}
	return c.Permanent("the server rejects a statement of option %s (SQLSTATE %s)%s", option, code, needs)
}

// errRollBack is returned at the end of a successful dry run, so that its transaction is rolled
// back.
var errRollBack = errors.New("the dry run is over")

// DryRun creates and drops the user in one transaction, and rolls it back.
func (users) DryRun(ctx context.Context, u target.User) error {
	c, s, err := beginUserCall(ctx, u, "create")
	if err != nil {
		return err
	}
	defer s.close()
	var ineffective error
	// Watch for warnings, because a GRANT can have no effect without failing. That happens if the
	// administrator lacks the grant option but has some other privilege on the object.
	s.onNotice = func(n *pgconn.Notice) {
		m := notGranted.FindStringSubmatch(n.Message)
		if n.Code != "01007" || m == nil || target.IsPermanent(ineffective) {
			return
		}
		ineffective = c.Transient(nil, "a GRANT of option creation has no effect: "+
			"the administrator needs privileges WITH GRANT OPTION on %s", m[1])
		// Treat the warning as a permanent error only if the "creation" option names the object
		// explicitly. GRANT … ON ALL TABLES also covers tables that the users do not need, so for
		// other objects it stays a warning.
		if strings.Contains(strings.ToLower(c.creation), strings.ToLower(m[1])) {
			ineffective = target.Annotate(ineffective, target.ErrPermanent, "")
		}
	}
	finished := false
	err = c.changePrivileges(ctx, s, func() error {
		c.Name = "create"
		actor, err := s.actingRole(ctx, u.Name)
		if err == nil {
			err = c.create(ctx, s)
		}
		if err != nil {
			return err
		}
		c.Name = "drop"
		// Set the role again, because the statements of the "creation" option may have switched to
		// another role.
		err = s.exec(ctx, `SET LOCAL ROLE `+quoteName(actor)+`; `+c.joinUser(s)+c.fill(`; ALTER ROLE {{name}} NOLOGIN`))
		if sqlState(err) == "0LP01" {
			return c.Permanent("option creation cannot make a user a member of the administrator")
		} else if err != nil {
			return err
		}
		if row, err := s.row(ctx, `SELECT WHERE pg_has_role($1, 'USAGE')`, u.Name); err != nil {
			return err
		} else if row == nil {
			return c.Permanent("the administrator needs INHERIT to terminate sessions and to reassign objects")
		}
		if err := c.dropRole(ctx, s); sqlState(err) == "2BP01" {
			return c.Permanent("the user cannot be dropped (SQLSTATE 2BP01): " +
				"option revocation must revoke all that option creation grants")
		} else if err != nil {
			return err
		}
		finished = true
		return errRollBack
	})
	if !finished {
		return err
	}
	for _, database := range c.databases {
		at := s.server
		at.database = database
		other, err := c.connect(ctx, at)
		if err != nil {
			return target.Annotate(err, nil, "; option databases names "+database)
		}
		other.close()
	}
	return ineffective
}
