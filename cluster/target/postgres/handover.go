package postgres

import (
	"context"
	"time"

	"github.com/hizo/hizo/cluster/target"
)

// This file handles rotating an administrator that creates database users for leases. Since
// PostgreSQL 16, only the creator of a role has ADMIN OPTION on it. If the rotation alternates
// between two administrator roles that do not act as a shared group role, neither could drop the
// users that the other created. So before the old role is retired, it grants ADMIN OPTION on its
// users to the new role.

// leaseUsers matches the names of the database users that Hizo creates for leases (see
// lease.Username).
const leaseUsers = `^hizo_[a-z2-7]{26}$`

// openRetiringAdmin logs in as the role that is being retired, provided that this role may have
// created database users for leases. Otherwise, or if the role can no longer log in, it returns a
// nil session. The caller must close the session.
func (c *call) openRetiringAdmin(ctx context.Context, s *session) (*session, error) {
	if s.version() < 16 {
		return nil, nil
	}
	row, err := s.row(ctx, `SELECT EXISTS (SELECT FROM pg_auth_members m JOIN pg_roles r ON r.oid = m.roleid
			WHERE m.member = old.oid AND r.rolname ~ $2)
		FROM pg_roles old WHERE rolname = $1 AND rolcreaterole AND rolcanlogin`, c.Old.Username, leaseUsers)
	if row == nil {
		return nil, err
	}
	old, err := openPrepared(ctx, c.Step, s.server, c.Old, "hizo handover")
	if hasLeases := row[0] == "t"; !hasLeases || target.IsRejected(err) || target.IsPermanent(err) {
		return old, nil
	}
	return old, err
}

// leaseCallGrace is how long a lease operation (creating, renewing or dropping a user) may keep
// running after the administrator role that it uses has been retired.
const leaseCallGrace = 3 * time.Second

// endLeaseCalls waits for the lease operations that are running as the session's role. It
// recognizes them by their application_name. Anyone with the old password can use that name too, so
// after leaseCallGrace it terminates the remaining sessions. It does nothing if p is nil.
func (p *session) endLeaseCalls(ctx context.Context) error {
	if p == nil {
		return nil
	}
	const calls, name = `usename = session_user AND application_name LIKE $1`, "hizo/hizo%"
	for end := time.Now().Add(leaseCallGrace); time.Now().Before(end); {
		left, _, err := p.value(ctx, `SELECT count(*) FROM pg_stat_activity WHERE `+calls, name)
		if err != nil || left == "0" || target.Pause(ctx) != nil {
			break // awaitNone reports a failure
		}
	}
	return p.awaitNone(ctx, signalSessions+calls, name)
}

// handOverLeases grants the role `to` ADMIN OPTION on the database users that the session's role
// has created for leases. It does nothing if p is nil.
func (p *session) handOverLeases(ctx context.Context, to string) error {
	if p == nil {
		return nil
	}
	for {
		// Grant in batches, because GRANT takes one lock per role and the server's lock table is
		// small.
		row, err := p.row(ctx, `SELECT string_agg(rolname, ', ') FROM (SELECT r.rolname
			FROM pg_auth_members m JOIN pg_roles r ON r.oid = m.roleid JOIN pg_roles me ON me.oid = m.member
			WHERE me.rolname = session_user AND m.admin_option AND r.rolname ~ $1
			AND NOT pg_has_role($2, r.oid, 'MEMBER WITH ADMIN OPTION') LIMIT 50) batch`, leaseUsers, to)
		if row == nil || row[0] == "" {
			return err
		}
		err = p.transact(ctx, p.user, func() error {
			return p.exec(ctx, `GRANT `+row[0]+` TO `+quoteName(to)+` WITH ADMIN TRUE, INHERIT FALSE, SET FALSE`)
		})
		if err != nil && sqlState(err) != "42704" { // 42704: a lease has just been revoked
			return describeError(ctx, p.Step, p.server.Address, err, to)
		}
	}
}
