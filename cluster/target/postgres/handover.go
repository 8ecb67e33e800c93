package postgres

import (
	"context"
	"time"

	"github.com/hizo/hizo/cluster/target"
)

// Since PostgreSQL 16, only the creator of a role has ADMIN OPTION on it. If a rotation alternates
// between two administrators of leases that do not act as one group, neither could revoke the
// other's leases. So the old role passes its leases on when it is retired.

// leaseUsers matches the names of the users of leases (see lease.Username).
const leaseUsers = `^hizo_[a-z2-7]{26}$`

// openRetiringAdmin logs in as the old role if it could have created users for leases. It returns
// nil if it could not, or if the role can no longer log in. The caller must close the session.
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

// leaseCallGrace is how long calls for leases may continue after their administrator is retired.
const leaseCallGrace = 3 * time.Second

// endLeaseCalls waits for the calls for leases that run as the session's role. After leaseCallGrace
// it terminates their sessions, because any holder of the old password can choose the same
// application_name. It does nothing if p is nil.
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

// handOverLeases gives a role ADMIN OPTION on the users of leases that the session's role has
// created. It does nothing if p is nil.
func (p *session) handOverLeases(ctx context.Context, to string) error {
	if p == nil {
		return nil
	}
	for {
		// Each role takes a lock, and the server's lock table is small, so grant in batches.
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
