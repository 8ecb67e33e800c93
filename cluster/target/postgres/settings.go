package postgres

import (
	"context"
	"strconv"
	"strings"
)

// ALTER ROLE … SET and ALTER DATABASE … SET also apply to Hizo's sessions. This file overrides
// every setting that could make a change fail, get lost, or run another role's code.

// pinSearchPath restricts the search_path to system schemas. Otherwise a role that can create
// functions could trick the administrator into running them.
const pinSearchPath = `search_path = pg_catalog, pg_temp`

// beginWrite starts a transaction with server-side timeouts. If a Hizo node hangs, PostgreSQL
// closes the node's session and rolls the transaction back, which releases its locks.
const beginWrite = `BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL statement_timeout = '10s';
	SET LOCAL lock_timeout = '5s'; SET LOCAL idle_in_transaction_session_timeout = '10s'; SET LOCAL ` + pinSearchPath

// identity describes the server at the other end of a session.
type identity struct {
	pooler, recovering bool
	// readOnly is true for a standby, and for a server that is configured as read-only server-wide.
	// Operators often use that configuration to block writes to a former primary. Read-only
	// settings of individual roles and databases do not affect this field.
	readOnly bool
	started  string // server start time in microseconds, used to tell servers apart
	group    string // the login's `role` setting, if any; see session.actingRole
}

// version returns the server's major version, or 0 if the server did not report it.
func (p *session) version() int {
	text := p.conn.ParameterStatus("server_version") // such as "15.4 (Debian 15.4-1)" or "19beta1"
	n, _ := strconv.Atoi(strings.TrimSuffix(text, strings.TrimLeft(text, "0123456789")))
	return n
}

// prepare overrides the session's settings, and fills in p.identity. If the server turns out to be
// a connection pooler, prepare rolls the settings back, because they would leak into the sessions
// of other clients.
func (p *session) prepare(ctx context.Context) error {
	settings := `BEGIN ISOLATION LEVEL READ COMMITTED; SET statement_timeout = 0;
		SET idle_in_transaction_session_timeout = '10s'; SET lock_timeout = '5s'; SET exit_on_error = off;
		SET client_min_messages = warning; SET ` + pinSearchPath
	if p.version() >= 14 {
		settings += `; SET idle_session_timeout = 0`
	}
	if p.version() >= 17 {
		settings += `; SET transaction_timeout = 0`
	}
	err := p.exec(ctx, settings)
	for sqlState(err) == "57014" && ctx.Err() == nil { // a very short statement_timeout canceled its own override
		if err = p.exec(ctx, `ROLLBACK`); err == nil || sqlState(err) == "57014" {
			err = p.exec(ctx, settings)
		}
	}
	if err != nil {
		return describeError(ctx, p.Step, p.server.Address, err, p.user)
	}
	row, err := p.row(ctx, `SELECT pg_backend_pid(), pg_is_in_recovery(),
		current_setting('default_transaction_read_only')::bool AND (SELECT source FROM pg_settings
			WHERE name = 'default_transaction_read_only') NOT IN ('user', 'database', 'database user', 'global'),
		extract(epoch FROM pg_postmaster_start_time()), nullif(current_user, session_user),
		CASE WHEN current_setting('synchronous_commit') = 'off'
			THEN set_config('synchronous_commit', 'local', false) END`)
	if row == nil {
		return err
	}
	// The process ID that a connection pooler announces at login is fake, and so differs from
	// pg_backend_pid().
	p.identity = identity{
		pooler: row[0] != strconv.FormatUint(uint64(p.conn.PID()), 10), recovering: row[1] == "t",
		readOnly: row[1] == "t" || row[2] == "t", started: row[3], group: row[4],
	}
	end := `SET ROLE NONE; COMMIT`
	if p.pooler {
		end = `ROLLBACK`
	}
	return describeError(ctx, p.Step, p.server.Address, p.exec(ctx, end), p.user)
}

// actingRole returns the role that the session must switch to in order to create or change `role`.
// Several administrators can manage the same roles by acting as a shared group role (ALTER ROLE …
// SET role). actingRole returns that group if it is allowed to make the change, and otherwise the
// logged-in role.
func (p *session) actingRole(ctx context.Context, role string) (string, error) {
	if p.group == "" || role == p.user {
		return p.user, nil
	}
	row, err := p.row(ctx, `SELECT FROM pg_roles g LEFT JOIN pg_roles r ON r.rolname = $2
		WHERE g.rolname = $1 AND (g.rolsuper OR g.rolcreaterole AND (r.oid IS NULL OR $3::int < 16
			OR pg_has_role(g.oid, r.oid, 'MEMBER WITH ADMIN OPTION')))`, p.group, role, strconv.Itoa(p.version()))
	if row == nil {
		return p.user, err
	}
	return p.group, nil
}

// transact runs f in a transaction, after switching to the role that actingRole returns for `role`.
// It commits if f returns nil. Server errors are returned unchanged.
func (p *session) transact(ctx context.Context, role string, f func() error) error {
	err := p.exec(ctx, beginWrite)
	if err == nil && p.group != "" {
		var actor string
		if actor, err = p.actingRole(ctx, role); err == nil {
			err = p.exec(ctx, `SET LOCAL ROLE `+quoteName(actor))
		}
	}
	if err == nil {
		err = f()
	}
	if err == nil {
		return p.exec(ctx, `COMMIT`)
	}
	_ = p.exec(ctx, `ROLLBACK`) // if ROLLBACK fails, the server rolls back when the session closes
	return err
}
