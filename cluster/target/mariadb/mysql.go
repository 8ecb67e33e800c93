package mariadb

import (
	"context"
	"database/sql"
	"encoding/hex"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/hizo/hizo/cluster/target"
)

// This file has the statements in which MySQL differs from MariaDB.
//
// A MySQL account has a primary and an optional secondary password, both for the same plugin. This
// package treats them as the account's first and second authentication rule.
//
// An account cannot have a third password, so a delayed call from an earlier rotation could evict a
// password that jobs use. To prevent that, each change stores its rotation's ID (Attempt.ID) in the
// account's attributes. A call fails if it finds a later ID there.

// NewMySQL returns the target of kind "mysql".
func NewMySQL() target.Target { return rotator{kindMySQL} }

// NewMySQLUsers returns the target.Users implementation that manages MySQL accounts for leases.
func NewMySQLUsers() target.Users { return users{kindMySQL} }

// mysqlAccountQuery reads an account as a JSON document in the format of MariaDB's
// mysql.global_priv, with the additional field hizo_attempt.
const mysqlAccountQuery = `SELECT JSON_OBJECT('plugin', plugin, 'authentication_string', authentication_string,
	'auth_or', IF(User_attributes->'$.additional_password' IS NULL, JSON_ARRAY(), JSON_ARRAY(JSON_OBJECT(),
		JSON_OBJECT('plugin', plugin, 'authentication_string', User_attributes->'$.additional_password'))),
	'account_locked', account_locked = 'Y', 'access', (Repl_slave_priv = 'Y') << 19,
	'ssl_type', FIELD(ssl_type, 'ANY', 'X509', 'SPECIFIED'), 'ssl_cipher', HEX(ssl_cipher),
	'x509_issuer', HEX(x509_issuer), 'x509_subject', HEX(x509_subject),
	'password_last_changed', UNIX_TIMESTAMP(password_last_changed), 'password_lifetime', password_lifetime,
	'max_questions', max_questions, 'max_updates', max_updates, 'max_connections', max_connections,
	'max_user_connections', max_user_connections,
	'failed_login_attempts', COALESCE(User_attributes->'$.Password_locking.failed_login_attempts', '0'),
	'hizo_attempt', COALESCE(User_attributes->>'$.metadata.hizo_attempt', ''))
	FROM mysql.user WHERE User = ? AND Host = ?`

// readMySQLState determines whether a MySQL server is a primary or a replica. It stores the
// server's variables in s.state, under the names that MariaDB uses for them.
func (s *server) readMySQLState(ctx context.Context) error {
	err := s.readVariables(ctx, `SELECT CONCAT('READ_ONLY=', IF(@@read_only, 'ON', 'OFF'))
		UNION ALL SELECT CONCAT('SERVER_ID=', @@server_uuid)
		UNION ALL SELECT CONCAT('DIGEST_ROUNDS=', @@caching_sha2_password_digest_rounds)`)
	if err != nil {
		return err
	}
	channels, err := s.namedColumn(ctx, "Replica_SQL_Running", "SHOW REPLICA STATUS")
	s.replica = len(channels) > 0
	if slices.Contains(channels, "Yes") {
		s.state["SLAVES_RUNNING"] = "1"
	}
	return describeError(ctx, s.Step, s.addr, err, "")
}

// setMySQL sets the primary password of a MySQL account from rules[0], and its secondary password
// from rules[1], if present. rules[1] must be one of the account's current passwords. The caller
// must hold the account's lock.
func (c *call) setMySQL(ctx context.Context, s *session, a accountName, rules []authRule) error {
	current, err := s.rules(ctx, a)
	if err != nil {
		return err
	}
	settings, err := s.readSettings(ctx, a)
	if err != nil {
		return err
	}
	attempt := hex.EncodeToString(c.Attempt.ID[:])
	if strings.Trim(string(settings["hizo_attempt"]), `"`) > attempt {
		return c.Permanent("a later attempt has set the password of %s", a)
	}
	if len(rules) == 0 {
		rules = []authRule{passwordRule(current[0].Plugin, target.NewPassword(target.PasswordLength), 0)}
	}
	var changes []string
	if rules[0] != current[0] {
		// RETAIN CURRENT PASSWORD makes the current primary password the secondary one. Without
		// that clause, the secondary password is unchanged.
		change := rules[0].identified(kindMySQL)
		if len(rules) > 1 && rules[1] == current[0] {
			change += " RETAIN CURRENT PASSWORD"
		}
		// If failed logins have locked the account (FAILED_LOGIN_ATTEMPTS), a new password does not
		// unlock it, but ACCOUNT UNLOCK does. Add that clause only if no operator has locked the
		// account with ACCOUNT LOCK, because it would remove that lock too.
		if string(settings["account_locked"]) == "false" {
			change += " ACCOUNT UNLOCK"
		}
		changes = append(changes, change)
	}
	if len(rules) == 1 && len(current) > 1 {
		changes = append(changes, "DISCARD OLD PASSWORD")
	}
	for _, change := range changes {
		err := s.exec(ctx, a.String(),
			"ALTER USER "+a.quoted()+" "+change+` ATTRIBUTE '{"hizo_attempt": "`+attempt+`"}'`)
		if err != nil {
			return err
		}
	}
	return nil
}

// fillLoginCache logs in once, so that MySQL adds the password to its authentication cache. Any
// password change removes the account from that cache. A client that has neither TLS nor the
// server's RSA key can log in only while the password is cached. fillLoginCache returns nil if the
// login is rejected.
func (s *server) fillLoginCache(ctx context.Context, l target.Login) error {
	if s.Kind != kindMySQL || !l.IsSet() {
		return nil
	}
	if err := s.login(ctx, l); !errors.Is(err, errRejected) {
		return err
	}
	return nil
}

// killMySQL kills the user's sessions, and returns how many it found. MySQL has no KILL USER.
func (s *server) killMySQL(ctx context.Context, user string) (int64, error) {
	// Check that the administrator has the PROCESS privilege, by running a statement that fails
	// without it. Without PROCESS, the process lists below would silently omit other users'
	// sessions.
	if _, err := s.ExecContext(ctx, "SHOW ENGINE INNODB MUTEX"); hasErrorNumber(err, 1227) {
		return 0, &mysql.MySQLError{Number: 1095} // the error of a KILL that is not permitted
	} else if err != nil {
		return 0, err
	}
	// Query both process lists, because each can miss sessions. information_schema lists a session
	// that is running a stored procedure under the name of the procedure's definer.
	// performance_schema is empty if the Performance Schema is disabled.
	ids, err := s.column(ctx, `SELECT ID FROM information_schema.PROCESSLIST WHERE USER = ?
		UNION SELECT ID FROM performance_schema.processlist WHERE USER = ?`, user, user)
	if err != nil {
		return 0, err
	}
	for _, text := range ids {
		id, _ := strconv.ParseInt(text, 10, 64) // no session has the ID 0
		if err := s.killSession(ctx, id); err != nil {
			return 0, err
		}
	}
	return int64(len(ids)), nil
}

// compareMySQLGrants implements compareGrants for MySQL.
func (s *server) compareMySQLGrants(ctx context.Context, a, b accountName) (differ, hidden []string) {
	const what = "privileges and roles"
	var grants [2][]string
	for i, account := range []accountName{a, b} {
		lines, err := s.column(ctx, "SHOW GRANTS FOR "+account.quoted())
		var roles sql.NullString
		if err != nil || s.QueryRowContext(ctx, `SELECT GROUP_CONCAT(DEFAULT_ROLE_USER ORDER BY 1)
			FROM mysql.default_roles WHERE USER = ? AND HOST = ?`, account.user, account.host).Scan(&roles) != nil {
			return nil, []string{what}
		}
		for _, line := range append(lines, roles.String) {
			grants[i] = append(grants[i], strings.ReplaceAll(line, account.quoted(), ""))
		}
		slices.Sort(grants[i])
	}
	if !slices.Equal(grants[0], grants[1]) {
		differ = []string{what}
	}
	return differ, nil
}
