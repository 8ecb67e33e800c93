package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/crypto/secret"
)

// pgRisks is a query that lists the database user's dangerous privileges, including those available
// through SET ROLE.
const pgRisks = `
SELECT DISTINCT risk FROM pg_roles r, LATERAL (VALUES
  (rolsuper, 'act as a superuser'),
  (rolcreaterole, 'create users with passwords of its own (CREATEROLE)'),
  (rolreplication, 'read the changes of all tables, or copy the server with its password hashes (REPLICATION)'),
  (rolcanlogin AND rolname <> session_user, 'become another user and set that password (SET ROLE)'),
  (rolname IN ('pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program'), 'reach the files of the server (' || rolname || ')'),
  (has_column_privilege(r.oid, 'pg_authid', 'rolpassword', 'SELECT') OR has_column_privilege(r.oid, 'pg_shadow', 'passwd', 'SELECT'), 'read password hashes (pg_authid)'),
  (rolname = 'pg_read_all_stats', 'read the statements of other users, which may set passwords (pg_read_all_stats)')
) AS risks(holds, risk) WHERE holds AND pg_has_role(session_user, r.oid, 'MEMBER')
UNION SELECT 'log in from the server itself, where other host rules apply (' || extname || ')' FROM pg_extension WHERE extname IN ('dblink', 'postgres_fdw')
ORDER BY 1`

func (p *postgres) Check(ctx context.Context, fields map[string]secret.Bytes) ([]Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*loginTimeout)
	defer cancel()
	c, err := p.config(fields, map[string]string{"application_name": "hizo upstream check"})
	if err != nil {
		return nil, err
	}
	found := []Finding{
		fact("The login works. A job has all privileges of the user in: %s.", strings.Join(p.databases, ", ")),
	}
	for _, c.Database = range p.databases {
		conn, err := pgConnect(ctx, c)
		if err != nil {
			return nil, err
		}
		// Set search_path explicitly. Otherwise a job could change the database user's default
		// search_path, so that this query reads fake system catalogs.
		results, err := conn.Exec(ctx, "SET LOCAL search_path = pg_catalog, pg_temp;"+pgRisks).ReadAll()
		_ = conn.Close(ctx) // an error does not matter, because the results have been read
		if err != nil || len(results) != 2 {
			found = append(found, warning("The user's privileges in %s can't be read: check them manually.", c.Database))
			continue
		}
		for _, row := range results[1].Rows {
			if f := warning("A job can %s. Use a user without this privilege.",
				bytes.Join(row, nil)); !slices.Contains(found, f) {
				found = append(found, f)
			}
		}
	}
	if p.tls == nil {
		found = append(found, warning(
			"With tls=disable, an attacker on the network can take over a session and test guesses of the password."))
	}
	return append(found, p.checkBypass(ctx, c),
		fact("A job can lock the broker out by changing the password, and can see and end other sessions of the same user. A lease role gives each run its own user.")), nil
}

// checkBypass tests whether a job could log in to the server without the proxy. It connects without
// the client certificate, both with and without TLS. The test needs no password, because
// pg_hba.conf rejects a client before the password prompt.
func (p *postgres) checkBypass(ctx context.Context, c *pgconn.Config) Finding {
	result := fact("From this host the server rejects the user without the broker's client certificate, so a password that a job sets is useless here.")
	c.Password, c.RequireAuth = "", "none"
	for _, c.Database = range append(slices.Clone(p.databases), "postgres", "template1") {
		for _, c.TLSConfig = range slices.Compact([]*tls.Config{p.tls, nil}) {
			way := "to " + c.Database + " with TLS"
			if c.TLSConfig == nil {
				way = "to " + c.Database + " without TLS"
			}
			conn, err := pgConnect(ctx, c)
			if err == nil {
				_ = conn.Close(ctx)
				return warning("A job needs no broker: the server admits the user %s and asks for no password. Remove the trust line from pg_hba.conf.", way)
			}
			if e, _ := errors.AsType[pgError](err); e.code != "28000" && !result.Warning {
				result = warning("A job can set its own password (ALTER ROLE) and then log in without the broker: the server demands no client certificate for a login %s. "+
					"Require one in pg_hba.conf (clientcert=verify-ca) and store it in the fields client_cert and client_key, or use a lease role, whose user ends with the run.", way)
			}
		}
	}
	return result
}
