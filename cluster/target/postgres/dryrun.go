package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
)

// preflight holds the state of the checks that run before a password change. Stage and DryRun run
// the same checks, so a dry run fails whenever Stage would.
type preflight struct {
	*call
	found discovery // sessions on the servers in the "host" option
	s     *session  // session on the primary
	next  string    // the role that gets the new password

	// proof is how long it took to verify a login. replay is how long the standbys took to catch up
	// with the primary.
	proof, replay time.Duration
	down          []server // the servers in the "host" option that are unreachable
}

// beginPreflight connects to the servers and finds the primary. The caller must close the
// connections by calling found.close on the result.
func (c *call) beginPreflight(ctx context.Context) (*preflight, error) {
	staged, err := c.NextValue()
	if err != nil {
		return nil, err
	}
	v := &preflight{call: c, next: c.LoginOf(staged).Username}
	if admin := target.AdminLogin(c.Attempt.Admin).Username; slices.Contains(append(v.roles(), c.Accounts...), admin) &&
		!c.Attempt.IsOwnAdmin() {
		return nil, c.Permanent("%s is the administrator's own account, and %s would keep the old password: rotate that secret instead", admin, c.Attempt.Config[target.OptionAdmin])
	}
	if v.found = c.find(ctx, c.hosts, true, "hizo check"); len(v.found.primaries) == 0 {
		v.found.close()
		if err = v.found.failure(); target.IsRejected(err) && c.Attempt.Admin == nil {
			return nil, v.staleValueError("with option admin, ")
		}
		return nil, err
	}
	v.s = v.found.primaries[0]
	if err := v.s.rejectPooler(); err != nil {
		v.found.close()
		return nil, err
	}
	return v, nil
}

// roles returns the roles whose passwords the rotation changes.
func (v *preflight) roles() []string {
	if v.Old.Username == "" || v.Old.Username == v.next {
		return []string{v.next}
	}
	return []string{v.next, v.Old.Username}
}

type preflightCheck struct {
	run    func(context.Context) error
	passed string
}

func (v *preflight) checks() []preflightCheck {
	checks := []preflightCheck{
		{v.checkOnePrimary, fmt.Sprintf("%s is the primary, and no pooler", v.s.server)},
		{
			v.checkPrivileges, fmt.Sprintf("%s may change the password of %s", v.s.user,
				strings.Join(v.roles(), " and ")),
		},
		{v.checkHostRules, fmt.Sprintf("pg_hba.conf lets %s in from this node", v.next)},
	}
	if v.MustVerifyOld() {
		checks = append(checks, preflightCheck{
			v.checkCurrentValue, "the current value logs in at every reachable server",
		})
	}
	if len(v.roles()) == 2 {
		checks = append(checks, preflightCheck{
			v.checkDatabases, fmt.Sprintf("%s may connect to every database that %s may", v.next, v.Old.Username),
		})
	}
	if v.Accounts == nil && len(v.servers()) > 1 {
		checks = append(checks, preflightCheck{v.checkStandbys, "no standby was seen to be behind"})
	}
	if v.companions != nil {
		checks = append(checks, preflightCheck{func(ctx context.Context) error {
			return v.checkCompanions(ctx, v.roles())
		}, "PgBouncer's companions may update auth_file"})
	}
	return checks
}

// rejectPooler returns an error if the session goes through a connection pooler, because logging in
// to a pooler does not show which password the server has.
func (p *session) rejectPooler() error {
	if p.pooler {
		return p.Permanent("%s is a connection pooler: set option host to PostgreSQL itself, and name the pooler in option verify_at", p.server)
	}
	return nil
}

func (v *preflight) checkOnePrimary(context.Context) error {
	if all := v.found.primaries; len(all) > 1 {
		return v.Transient(nil,
			"%s and %s both take writes: make one a standby of the other, or remove it from option host", all[0].server,
			all[1].server)
	}
	return nil
}

// checkPrivileges checks that the administrator is allowed to change the roles, by the rules in
// PostgreSQL's documentation of ALTER ROLE. If a server has additional restrictions, they are
// detected only in Apply.
func (v *preflight) checkPrivileges(ctx context.Context) error {
	for _, role := range v.roles() {
		actor, err := v.s.actingRole(ctx, role)
		if err != nil {
			return err
		}
		row, err := v.s.row(ctx,
			`SELECT me.rolsuper OR NOT r.rolsuper AND CASE WHEN current_setting('server_version_num')::int < 160000
				THEN NOT r.rolreplication AND (me.oid = r.oid OR me.rolcreaterole)
				ELSE me.oid = r.oid OR me.rolcreaterole AND pg_has_role(me.oid, r.oid, 'MEMBER WITH ADMIN OPTION') END,
			r.rolcanlogin, r.rolvaliduntil < now(), r.rolconnlimit,
			EXISTS (SELECT FROM pg_shdescription WHERE classoid = 'pg_authid'::regclass AND description ~ ('hizo: attempt=.* by=' || r.oid || '/(?!' || $2 || ')'))
			FROM pg_roles r, pg_roles me WHERE r.rolname = $1 AND me.rolname = $3`, role,
			v.secretTag(v.Attempt.Vault+"/"+v.Attempt.Path), actor)
		switch {
		case err != nil:
			return err
		case row == nil:
			return v.Permanent("role %s not found at %s: create it with CREATE ROLE", role, v.s.server)
		case row[0] != "t" && role == v.s.user:
			return v.Permanent("%s is not allowed to change its own password, because it has REPLICATION: set option admin", role)
		case row[0] != "t":
			return v.Permanent("permission denied: the administrator cannot change %s: %s", role, requiredPrivileges)
		case row[4] == "t":
			return v.Permanent("%s is the administrator of other rotations, whose secret would keep the old password: rotate that secret instead; if those rotations are gone, remove Hizo's line from the comments of their roles", role)
		case role != v.next && v.Attempt.Reset:
		case row[1] != "t":
			return v.Permanent("the role %s has NOLOGIN: give it LOGIN", role)
		case row[2] == "t":
			return v.Permanent("VALID UNTIL of the role %s has passed, so no password logs in: set a later time", role)
		case row[3] == "0" && role != v.Old.Username:
			return v.Permanent("the role %s has CONNECTION LIMIT 0, so no job could use it: raise the limit", role)
		}
	}
	return nil
}

// checkHostRules checks that pg_hba.conf on every server admits the role that gets the new
// password. The check starts a login but does not complete it. No password is needed, because the
// server applies pg_hba.conf before asking for one.
func (v *preflight) checkHostRules(ctx context.Context) error {
	for i, err := range v.forEachServer(ctx, func(ctx context.Context, at server) error {
		if _, err := at.salt(ctx, v.next); err != nil {
			return loginError(ctx, v.Step, at, err, v.next, false)
		}
		return nil
	}) {
		if v.canSkip(i, err) {
			v.down = append(v.down, v.hosts[i])
		} else if err != nil && !errors.Is(err, errPooler) { // a connection pooler may not know a role that has no password yet
			return err
		}
	}
	return nil
}

func (v *preflight) checkCurrentValue(ctx context.Context) error {
	began := time.Now()
	err := v.verifyEverywhere(ctx, v.Old)
	if v.proof = time.Since(began); target.IsRejected(err) {
		return v.staleValueError("")
	}
	return err
}

func (v *preflight) staleValueError(condition string) error {
	return target.PermanentIfRejected(v.Transient(target.ErrRejected,
		"the current value of the secret is not the password of %s (SQLSTATE 28P01): store the right one with `hizo secret put`; or, %sset a new one with `hizo rotation run --reset`", v.Old.Username, condition))
}

// checkDatabases checks that the new role can connect to every database that the old role can.
// Verify would not notice a missing CONNECT privilege, because it checks only the password.
func (v *preflight) checkDatabases(ctx context.Context) error {
	row, err := v.s.row(ctx,
		`SELECT datname FROM pg_database, pg_roles a, pg_roles b WHERE a.rolname = $1 AND b.rolname = $2 AND datallowconn AND NOT datistemplate
		AND has_database_privilege(a.oid, datname, 'CONNECT') AND NOT has_database_privilege(b.oid, datname, 'CONNECT')`, v.Old.Username, v.next)
	if row != nil {
		return v.Permanent("%s lacks the CONNECT privilege on database %.63q, which %s has: grant it", v.next, row[0],
			v.Old.Username)
	}
	return err
}

// checkStandbys waits until the standbys have replayed the primary's WAL. In single-role mode, this
// replay time is how long logins at a standby fail after a password change.
func (v *preflight) checkStandbys(ctx context.Context) error {
	more := v.find(ctx, v.verifyAt, true, "hizo check")
	defer more.close()
	written, err := v.s.row(ctx, `SELECT pg_current_wal_flush_lsn()`)
	if written == nil {
		return err
	}
	defer func(began time.Time) { v.replay = time.Since(began) }(time.Now())
	for _, s := range slices.Concat(v.found.standbys, more.standbys, more.primaries) {
		if s.pooler && v.s.user == v.next && v.companions == nil {
			// PgBouncer's auth_file holds a copy of the role's SCRAM verifier. A rollback can
			// recreate that verifier only if the original salt was saved in the role's SQL comment
			// (see roleNote). Only an administrator can write that comment.
			return v.Permanent("%s is a connection pooler, whose auth_file would not work again after a failed attempt: set option admin to another role", s.server)
		}
		err := retryWhileBehind(ctx, func() error {
			behind, err := s.row(ctx, `SELECT 1 WHERE pg_is_in_recovery() AND pg_last_wal_replay_lsn() < $1::pg_lsn`,
				written[0])
			if behind != nil {
				return v.Transient(errBehind,
					"the replay at the standby %s is behind, and logins would fail until it has caught up; mode=alternating does not have to wait", s.server)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// DryRun runs the checks of Stage, and also warns about what could affect jobs even if the rotation
// succeeds.
func (rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	c, err := beginCall(a, "stage")
	var v *preflight
	if err == nil {
		v, err = c.beginPreflight(ctx)
	}
	if !r.Check(err, "Hizo can log in at the primary") {
		r.Add(target.Unchecked, "privileges, limits, host rules and the current value: these checks need that login")
		return r
	}
	defer v.found.close()
	for _, check := range v.checks() {
		r.Check(check.run(ctx), "%s", check.passed)
	}
	for _, at := range v.down {
		r.Add(target.Warning,
			"%s does not respond: the rotation continues without it, unless option verify_at names it too", at)
	}
	v.addWarnings(ctx, &r)
	if v.Accounts != nil {
		v.compareRoles(ctx, &r)
	}
	if v.Accounts == nil {
		// no login was timed, because the secret has no value yet; time the administrator's login
		// instead
		if v.proof == 0 {
			began := time.Now()
			_ = v.verifyLogin(ctx, v.s.server, target.AdminLogin(a.Admin)) // only the duration is needed
			v.proof = time.Since(began)
		}
		r.Gap = v.replay + v.proof
	}
	if v.verifyAt != nil && v.companions == nil {
		r.Add(target.Unchecked,
			"whether a pooler in option verify_at learns of a new password: it needs auth_query, or option auth_file_at")
	}
	r.Add(target.Unchecked,
		"pg_hba.conf for the other nodes and for the jobs' machines, and poolers that option verify_at does not name")
	return r
}

func (v *preflight) addWarnings(ctx context.Context, r *target.Report) {
	role := v.roles()[len(v.roles())-1] // the role that clients currently use
	row, err := v.s.row(ctx, `SELECT
		rolconnlimit BETWEEN 0 AND (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid AND application_name NOT LIKE 'hizo %'),
		rolvaliduntil < 'infinity',
		rolreplication OR EXISTS (SELECT FROM pg_stat_replication WHERE usesysid = r.oid),
		rolcreaterole OR rolsuper,
		(SELECT count(*) FROM pg_stat_replication) > $2
		FROM pg_roles r WHERE rolname = $1`, role, fmt.Sprint(v.namedStandbys(ctx)))
	if err != nil || row == nil {
		r.Add(target.Unchecked, "the limits of %s", role)
		return
	}
	for i, text := range []string{
		"the sessions of " + role +
			" use up its CONNECTION LIMIT: a job can't open a new connection before it closes an old one",
		"the role " + role + " has VALID UNTIL, which a rotation does not move",
		"servers may log in as " + role +
			" for replication, and would fail at their next connection: update the password in primary_conninfo, subscriptions and user mappings, for example by a passfile that `hizo agent` writes",
		role + " may change other roles: if another secret holds its password as an administrator's, that secret stops working",
		"the primary feeds more standbys or subscribers than the options name: list those that jobs use in option verify_at, or they may reject a new password for a while",
	} {
		if row[i] == "t" {
			r.Add(target.Warning, "%s", text)
		}
	}
	if row[0] != "t" {
		r.Add(target.Passed, "%s is not at a CONNECTION LIMIT", role)
	}
	r.Add(target.Unchecked,
		"whether other servers store this password: subscriptions, and user mappings of foreign servers")
}

func (v *preflight) namedStandbys(ctx context.Context) int {
	more := v.find(ctx, v.verifyAt, true, "hizo check")
	defer more.close()
	servers := map[string]bool{}
	for _, s := range slices.Concat(v.found.standbys, more.standbys) {
		servers[s.started] = true
	}
	return len(servers)
}

// differencesQuery compares the roles $1 and $2 across all databases. It does not return the values
// of settings, which could be secret. The `acts` column is the effective role: the role whose
// privileges apply and that owns new objects. The effective role is the value of the `role` setting
// if there is one, and otherwise the login role.
const differencesQuery = `WITH two AS (
		SELECT r.oid, r.rolconnlimit, coalesce((SELECT g.oid FROM pg_roles g WHERE 'role=' || g.rolname = ANY (r.rolconfig) AND pg_has_role(r.oid, g.oid, 'MEMBER')), r.oid) AS acts
		FROM pg_roles r WHERE rolname IN ($1, $2)),
	alone AS (
		SELECT deptype FROM pg_shdepend JOIN two ON refclassid = 'pg_authid'::regclass AND refobjid IN (SELECT oid FROM two) AND pg_has_role(acts, refobjid, 'USAGE')
		GROUP BY dbid, classid, objid, objsubid, deptype HAVING count(DISTINCT two.oid) = 1)
	SELECT EXISTS (SELECT FROM alone WHERE deptype = 'o') OR EXISTS (SELECT FROM pg_shdepend, two WHERE deptype = 'o' AND refobjid IN (SELECT oid FROM two) AND NOT pg_has_role(acts, refobjid, 'USAGE')),
		EXISTS (SELECT FROM alone WHERE deptype <> 'o'),
		EXISTS (SELECT FROM pg_db_role_setting JOIN two ON setrole = two.oid, unnest(setconfig) s WHERE s NOT LIKE 'role=%' OR setdatabase <> 0 GROUP BY setdatabase, s HAVING count(*) = 1),
		EXISTS (SELECT FROM pg_roles g JOIN two ON pg_has_role(acts, g.oid, 'MEMBER') WHERE g.oid NOT IN (SELECT oid FROM two) GROUP BY g.oid HAVING count(*) = 1),
		(SELECT count(DISTINCT (two.rolconnlimit, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolreplication, rolbypassrls)) > 1 FROM two JOIN pg_roles g ON g.oid = acts),
		(SELECT count(DISTINCT acts) > 1 AND bool_or(has_schema_privilege(acts, n.oid, 'CREATE')) FROM two, pg_namespace n WHERE nspname !~ '^pg_')
	FROM two HAVING count(*) = 2`

func (v *preflight) compareRoles(ctx context.Context, r *target.Report) {
	other := cmp.Or(v.Old.Username, v.Accounts[1])
	both := other + " and " + v.next
	row, err := v.s.row(ctx, differencesQuery, other, v.next)
	if err != nil || row == nil {
		r.Add(target.Unchecked, "what differs between %s", both)
		return
	}
	for i, text := range []string{
		"differ in ownership: one owns objects that the other cannot use; give them to a group role with REASSIGN OWNED",
		"differ in privileges: a grant or a row policy names only one of them; name a group role there",
		`differ in settings: ALTER ROLE … SET holds for one role only; \drds in psql lists them`,
		"differ in memberships: grant both the same roles",
		`differ in attributes, such as CONNECTION LIMIT or BYPASSRLS; \du in psql lists them`,
		"cannot use the tables that the other will create: run ALTER ROLE … SET role = GROUP for both",
	} {
		if row[i] == "t" {
			r.Add(target.Warning, "%s %s", both, text)
		}
	}
	if !slices.Contains(row, "t") {
		r.Add(target.Passed, "%s do not differ in ownership, settings, memberships or attributes", both)
	}
	r.Add(target.Unchecked,
		"whether grants that name both roles give both the same, and whether jobs take the user's name from the secret too")
}
