package mariadb

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

func (t rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	c, err := t.beginCall(a, "dry-run")
	var name string
	if err == nil {
		name, err = c.NextAccount()
	}
	if !r.Check(err, "the options name an account and an administrator") {
		return r
	}
	g := c.connect(ctx, c.Step, target.AdminLogin(a.Admin), "hizo dry-run", false)
	defer g.close()
	if g.err != nil {
		r.Check(g.err, "there is a primary")
		return r
	}
	p, account := g.primary, accountName{name, c.userHost}
	priv, err := p.readSettings(ctx, account)
	if !r.Check(err, "the administrator logs in at the primary %s, and finds the account %s", p.addr, account) {
		return r
	}
	if string(priv["account_locked"]) == "true" {
		r.Add(target.Failed, "%s is locked (ACCOUNT LOCK)", account)
	}
	if n := strings.Trim(string(priv["failed_login_attempts"]), `"0`); n != "" && c.Accounts == nil {
		r.Add(target.Warning,
			"%s has FAILED_LOGIN_ATTEMPTS: a job that repeats the old password blocks the account for all jobs; use mode=alternating", account)
	}
	checkPrivileges(ctx, &r, p)
	named := map[string]bool{}
	for _, s := range g.servers {
		if !named[s.addr.String()] || s.err != nil {
			c.checkServer(ctx, &r, g, s)
		}
		named[s.addr.String()] = true
	}
	if n := int(max(1, p.number("WSREP_CLUSTER_SIZE")) + p.number("SLAVES_CONNECTED")); n > len(named) {
		r.Add(target.Warning,
			"there are %d servers, and the options name %d: the rotation waits only for those in host and verify_at",
			n, len(named))
	}
	const replicationSlave = 1 << 19 // REPLICATION SLAVE bit in the global privilege mask
	var access uint64
	if json.Unmarshal(priv["access"], &access) == nil && access&replicationSlave != 0 {
		r.Add(target.Warning,
			"%s has REPLICATION SLAVE: a replica that logs in with it (MASTER_PASSWORD) would keep the old password",
			account)
	}
	if c.Accounts != nil {
		c.compareAccounts(ctx, &r, p)
	}
	return r
}

func (c *call) checkServer(ctx context.Context, r *target.Report, g *group, s *server) {
	switch {
	case s.down() && !s.required:
		r.Add(target.Warning, "%s does not respond: the rotation would not wait for it", s.addr)
		return
	case s.err != nil:
		r.Check(s.err, "%s is reachable", s.addr)
		return
	case c.MustVerifyOld():
		switch err := c.verifyLogin(ctx, g, s, c.Old); {
		case errors.Is(err, errAuthenticated), errors.Is(err, errBlocked):
			known, _ := errors.AsType[*target.Error](err)
			r.Add(target.Warning, "%s", known.Message)
		case err == nil && !c.verify:
			r.Add(target.Unchecked, "a login at %s (verify=no); the account has the current value there", s.addr)
		default:
			r.Check(err, "the current value logs in at %s", s.addr)
		}
	}
	if n := s.number("MAX_PASSWORD_ERRORS"); c.Accounts == nil && 0 < n && n < math.MaxUint32 {
		r.Add(target.Warning,
			"%s has max_password_errors=%.0f: a job that repeats the old password blocks the account for all jobs; use mode=alternating", s.addr, n)
	}
	if s == g.primary || s.identity() == g.primary.identity() {
		return
	}
	if s.number("SLAVES_RUNNING") == 0 {
		r.Add(target.Failed, "%s does not replicate, so it would not get the new password", s.addr)
	}
	filters, err := s.column(ctx,
		"SELECT 1 FROM DUAL WHERE CONCAT_WS('', @@replicate_do_db, @@replicate_do_table, @@replicate_wild_do_table, "+
			"@@replicate_ignore_db, @@replicate_ignore_table, @@replicate_wild_ignore_table) <> ''")
	if err != nil {
		r.Add(target.Unchecked, "the replication filters of %s", s.addr)
	} else if len(filters) > 0 {
		r.Add(target.Warning,
			"%s has replication filters, such as replicate_do_db: if they leave out ALTER USER, the rotation is abandoned", s.addr)
	}
}

// alterUserGrant matches a line of SHOW GRANTS that allows ALTER USER.
var alterUserGrant = regexp.MustCompile(
	"^GRANT .*(ALL PRIVILEGES|CREATE USER|UPDATE).* ON (\\*|[`\"]?mysql[`\"]?)\\.\\* TO ")

func checkPrivileges(ctx context.Context, r *target.Report, s *server) {
	switch grants, err := s.column(ctx, "SHOW GRANTS"); {
	case err != nil:
		r.Add(target.Unchecked, "whether the administrator may change accounts")
	case slices.ContainsFunc(grants, alterUserGrant.MatchString):
		r.Add(target.Passed, "the administrator may change accounts")
	default:
		r.Add(target.Failed, "the administrator needs CREATE USER on *.*")
	}
}

// readSettings returns the top-level fields of an account's JSON document.
func (m *session) readSettings(ctx context.Context, a accountName) (members map[string]json.RawMessage, _ error) {
	text, err := m.priv(ctx, a)
	if err == nil && json.Unmarshal(text, &members) != nil {
		err = m.unknownFormat(a)
	}
	return members, err
}

// compareAccounts reports differences in settings and privileges between the two alternating
// accounts. It does not compare ownership, because tables have no owner.
func (c *call) compareAccounts(ctx context.Context, r *target.Report, s *server) {
	var settings [2]map[string]json.RawMessage
	for i, name := range c.Accounts {
		var err error
		if settings[i], err = s.readSettings(ctx, accountName{name, c.userHost}); err != nil {
			r.Check(err, "the account %s exists", name)
			return
		}
	}
	var differ []string
	for _, name := range []string{
		"access", "default_role", "ssl_type", "ssl_cipher", "x509_issuer", "x509_subject", "password_lifetime",
		"max_questions", "max_updates", "max_connections", "max_user_connections", "max_statement_time",
	} {
		// Treat missing, empty and zero settings as equal, because they all mean the default.
		if strings.TrimLeft(string(settings[0][name]), `0."`) != strings.TrimLeft(string(settings[1][name]), `0."`) {
			differ = append(differ, strings.Replace(name, "access", "global privileges", 1))
		}
	}
	grants, hidden := s.compareGrants(ctx, accountName{c.Accounts[0], c.userHost},
		accountName{c.Accounts[1], c.userHost})
	differ = append(differ, grants...)
	both := strings.Join(c.Accounts, " and ")
	if differ != nil {
		r.Add(target.Warning, "%s differ in %s: compare SHOW GRANTS and SHOW CREATE USER", both,
			strings.Join(differ, ", "))
	}
	if hidden != nil {
		r.Add(target.Unchecked, "whether %s have the same %s: the administrator needs SELECT on mysql.* for that", both,
			strings.Join(hidden, ", "))
	}
	if differ == nil && hidden == nil {
		r.Add(target.Passed, "%s have the same privileges, roles and settings", both)
	}
}

// compareGrants returns the kinds of privileges that differ between two accounts with the same host
// part, and the kinds that the administrator cannot read.
func (s *server) compareGrants(ctx context.Context, a, b accountName) (differ, hidden []string) {
	if s.Kind == kindMySQL {
		return s.compareMySQLGrants(ctx, a, b)
	}
	for _, t := range []struct{ what, table, columns string }{
		{"roles", "roles_mapping", "Role, Admin_option"},
		{"privileges on databases", "db",
			"Db, Select_priv, Insert_priv, Update_priv, Delete_priv, Create_priv, Drop_priv, Grant_priv, " +
				"References_priv, Index_priv, Alter_priv, Create_tmp_table_priv, Lock_tables_priv, Create_view_priv, Show_view_priv, " +
				"Create_routine_priv, Alter_routine_priv, Execute_priv, Event_priv, Trigger_priv, Delete_history_priv"},
		{"privileges on tables", "tables_priv", "Db, Table_name, Table_priv"},
		{"privileges on columns", "columns_priv", "Db, Table_name, Column_name, Column_priv"},
		{"privileges on routines", "procs_priv", "Db, Routine_name, Routine_type, Proc_priv"},
	} {
		alone, err := s.column(ctx, "SELECT 1 FROM mysql."+t.table+" WHERE User IN (?, ?) AND Host = ? GROUP BY "+
			t.columns+" HAVING COUNT(*) = 1",
			a.user, b.user, a.host)
		if err != nil {
			hidden = append(hidden, t.what)
		} else if len(alone) > 0 {
			differ = append(differ, t.what)
		}
	}
	return differ, hidden
}
