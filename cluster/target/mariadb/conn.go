package mariadb

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/hizo/hizo/cluster/target"
)

// Sentinel errors that classify failures.
var (
	errRejected      = errors.New("the server runs, and has rejected the login")
	errAuthenticated = errors.New("the server has accepted the password, and then ended the login")
	errBlocked       = errors.New("too many wrong passwords have blocked the account")
	errNoAccount     = errors.New("account not found")
)

// accountName identifies an account: a user name, and a pattern for the hosts that it may connect
// from.
type accountName struct{ user, host string }

func (a accountName) String() string { return a.user + "@" + a.host }

// quoted returns the account as a quoted identifier. Backticks are escaped the same way in every
// sql_mode.
func (a accountName) quoted() string { return quoteName(a.user) + "@" + quoteName(a.host) }

func quoteName(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }

// session is a database connection that lasts for one rotation step or lease operation.
type session struct {
	*sql.Conn
	db   *sql.DB
	addr target.Address
	target.Step
}

// openSession connects to the server and logs in. If multiStatements is true, a query may contain
// several statements. MariaDB's authentication plugins use challenge-response. MySQL's plugins can
// ask for the password itself, which is then encrypted by TLS or with the server's RSA key.
func openSession(
	ctx context.Context, s target.Step, a target.Address, l target.Login, name string, multiStatements bool,
) (*session, error) {
	c, r := mysql.NewConfig(), &relay{addr: a}
	c.Net, c.Addr, c.TLS, c.DialFunc = "tcp", a.String(), r.driverTLS(), r.dial
	c.User, c.Passwd = l.Username, string(l.Password.Reveal())
	c.AllowCleartextPasswords, c.AllowOldPasswords, c.AllowFallbackToPlaintext = false, false, false
	c.MultiStatements = multiStatements
	c.ConnectionAttributes = "program_name:" + name
	c.Logger = log.New(io.Discard, "", 0) // the driver would log untrusted text from the server
	// Set wait_timeout so that the server closes idle sessions. Otherwise a hung Hizo node would
	// hold its lock on the account forever. Only MariaDB has max_statement_time, so it is set
	// inside a /*M! */ comment, which MariaDB executes and MySQL ignores.
	c.Params = map[string]string{"wait_timeout": "15", "lock_wait_timeout": "5 /*M! , max_statement_time = 10 */"}
	connector, err := mysql.NewConnector(c)
	if err != nil {
		return nil, s.Permanent("invalid connection options")
	}
	db := sql.OpenDB(connector)
	conn, err := db.Conn(ctx)
	// If the server's challenge ends in a zero byte, the driver (v1.10.1) strips that byte and the
	// login fails. The ed25519 challenge is random, so this affects one in 256 logins, and a retry
	// helps.
	for tries := 0; errors.Is(err, mysql.ErrMalformPkt) && tries < 3; tries++ {
		conn, err = db.Conn(ctx)
	}
	if err != nil {
		_, err = db.Close(), r.cause(err)
		var mark error
		_, responded := errors.AsType[*mysql.MySQLError](err)
		if _, certificate := errors.AsType[*tls.CertificateVerificationError](err); responded || certificate ||
			errors.Is(err, mysql.ErrNoTLS) {
			mark = errRejected
		}
		return nil, target.Annotate(describeError(ctx, s, a, err, l.Username), mark, "")
	}
	return &session{conn, db, a, s}, nil
}

// login logs in at the session's server as another user, and logs out.
func (m *session) login(ctx context.Context, l target.Login) error {
	other, err := openSession(ctx, m.Step, m.addr, l, "hizo verify", false)
	if err == nil {
		other.close()
	}
	return err
}

// close closes the connection, which releases the session's locks.
func (m *session) close() {
	_, _ = m.Conn.Close(), m.db.Close() // no request is pending, so a close error is harmless
}

func (m *session) exec(ctx context.Context, about, query string) error {
	_, err := m.ExecContext(ctx, query)
	return describeError(ctx, m.Step, m.addr, err, about)
}

// column returns the first column of a query's result. It returns the driver's error unchanged.
func (m *session) column(ctx context.Context, query string, args ...any) ([]string, error) {
	return m.namedColumn(ctx, "", query, args...)
}

// namedColumn is like column, but returns the column with the given name if there is one.
func (m *session) namedColumn(ctx context.Context, name, query string, args ...any) (all []string, _ error) {
	rows, err := m.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }() // rows.Err reports errors
	names, err := rows.Columns()
	if err != nil || len(names) == 0 {
		return nil, err
	}
	var value sql.NullString
	into := slices.Repeat([]any{new(any)}, len(names))
	into[max(0, slices.Index(names, name))] = &value
	for rows.Next() {
		if err := rows.Scan(into...); err != nil {
			return nil, err
		}
		all = append(all, value.String)
	}
	return all, rows.Err()
}

var versionPattern = regexp.MustCompile(`^(?:5\.5\.5-)?(\d+)\.(\d+)\.(\d+)`)

// checkVersion checks that the server is the expected product (MariaDB or MySQL), and that its
// version supports several passwords per account.
func (m *session) checkVersion(ctx context.Context) error {
	var text string
	if err := m.QueryRowContext(ctx, "SELECT VERSION()").Scan(&text); err != nil {
		return describeError(ctx, m.Step, m.addr, err, "")
	}
	kind, name, oldest := kindMySQL, "MySQL", []int{8, 0, 24}
	if strings.Contains(text, "MariaDB") {
		kind, name, oldest = kindMariaDB, "MariaDB", []int{10, 4, 0}
	}
	version := make([]int, 3)
	if parts := versionPattern.FindStringSubmatch(text); parts != nil {
		for i := range version {
			version[i], _ = strconv.Atoi(parts[i+1]) // the pattern matches only digits
		}
	}
	switch {
	case kind != m.Kind:
		return m.Permanent("%s is %s: use --target %s for a rotation, or --kind %[3]s for a lease role",
			m.addr, name, kind)
	case slices.Compare(version, oldest) < 0:
		return m.Permanent("%s is %s %d.%d.%d: Hizo needs %d.%d.%d or later", m.addr, name,
			version[0], version[1], version[2], oldest[0], oldest[1], oldest[2])
	}
	return nil
}

// lock takes the named lock that serializes changes to an account. It kills any other session that
// holds the lock. Only the Raft leader takes the lock, so any other holder belongs to a former
// leader.
func (m *session) lock(ctx context.Context, a accountName) error {
	sum := sha256.Sum256([]byte("hizo/" + a.quoted()))
	name := "hizo/" + hex.EncodeToString(sum[:16])
	for {
		var got sql.NullInt64
		if err := m.QueryRowContext(ctx, "SELECT GET_LOCK(?, 0)", name).Scan(&got); err != nil {
			return describeError(ctx, m.Step, m.addr, err, a.String())
		}
		if got.Int64 == 1 {
			return nil
		}
		var holder sql.NullInt64
		if err := m.QueryRowContext(ctx, "SELECT IS_USED_LOCK(?)", name).Scan(&holder); err != nil {
			return describeError(ctx, m.Step, m.addr, err, a.String())
		}
		if holder.Valid {
			if err := m.killSession(ctx, holder.Int64); err != nil {
				return describeError(ctx, m.Step, m.addr, err, a.String())
			}
		}
		if err := target.Pause(ctx); err != nil {
			return m.NetworkError(ctx, m.addr, err)
		}
	}
}

// killSession kills a session. It returns nil if the session has already ended, and returns any
// other driver error unchanged.
func (m *session) killSession(ctx context.Context, id int64) error {
	if _, err := m.ExecContext(ctx, "KILL "+strconv.FormatInt(id, 10)); !hasErrorNumber(err, 1094) {
		return err
	}
	return nil
}

// authRule is one authentication rule of an account. A login succeeds if any rule accepts it.
type authRule struct {
	Plugin string `json:"plugin"`
	Auth   string `json:"authentication_string"`
}

func (r authRule) clause() string {
	if r.Auth == "" {
		return quoteName(r.Plugin)
	}
	return quoteName(r.Plugin) + " USING '" + strings.ReplaceAll(r.Auth, "'", "''") + "'"
}

// identified returns the IDENTIFIED clause that sets this rule in a CREATE USER or ALTER USER
// statement.
func (r authRule) identified(kind string) string {
	if kind == kindMySQL { // the salts that MySQL generates contain backslashes and control characters
		return "IDENTIFIED WITH " + quoteName(r.Plugin) + " AS 0x" + hex.EncodeToString([]byte(r.Auth))
	}
	return "IDENTIFIED VIA " + r.clause()
}

// accepts reports whether this rule accepts the login.
func (r authRule) accepts(l target.Login) bool {
	switch r.Plugin {
	case pluginNative:
		return r.Auth == nativeHash(l.Password)
	case pluginEd25519:
		return r.Auth == ed25519Hash(l.Password)
	case pluginCachingSHA2, pluginSHA256:
		return matchesSHA256Crypt(r.Auth, l.Password)
	}
	return false
}

// isPassword reports whether the rule uses one of the password plugins that Hizo sets.
func (r authRule) isPassword() bool {
	return slices.Contains([]string{pluginNative, pluginEd25519, pluginCachingSHA2, pluginSHA256}, r.Plugin)
}

// isPlaceholder reports whether the rule uses a password plugin but has no usable password hash.
func (r authRule) isPlaceholder() bool {
	return r.isPassword() && (r.Auth == "" || r.Auth == "invalid")
}

// rules reads the rules of an account, in the server's order. mysql.global_priv holds them as
//
//	{"plugin": P1, "authentication_string": A1, "auth_or": [{}, {"plugin": P2, "authentication_string": A2}]}
//
// where {} stands for P1 and A1.
func (m *session) rules(ctx context.Context, a accountName) ([]authRule, error) {
	text, err := m.priv(ctx, a)
	if err != nil {
		return nil, err
	}
	rules, err := parseRules(text)
	if err != nil {
		return nil, m.unknownFormat(a)
	}
	if m.Kind == kindMySQL && !rules[0].isPassword() {
		return nil, m.Permanent("%s logs in through a plugin without a stored password: change it to %s",
			a, pluginCachingSHA2)
	}
	return rules, nil
}

func (m *session) unknownFormat(a accountName) error {
	return m.Permanent("%s stores the account %s in an unknown format", m.addr, a)
}

// priv reads the JSON document that describes an account.
func (m *session) priv(ctx context.Context, a accountName) (text []byte, err error) {
	query := "SELECT Priv FROM mysql.global_priv WHERE User = ? AND Host = ?"
	if m.Kind == kindMySQL {
		query = mysqlAccountQuery
	}
	err = m.QueryRowContext(ctx, query, a.user, a.host).Scan(&text)
	if errors.Is(err, sql.ErrNoRows) {
		return nil, m.Transient(errors.Join(target.ErrPermanent, errNoAccount),
			"account %s not found at %s: set option user_host if its hosts are others", a, m.addr)
	}
	return text, describeError(ctx, m.Step, m.addr, err, a.String())
}

func parseRules(text []byte) ([]authRule, error) {
	var priv struct {
		authRule
		Or []authRule `json:"auth_or"`
	}
	if len(text) > 64<<10 {
		return nil, errTooLarge
	}
	if err := json.Unmarshal(text, &priv); err != nil {
		return nil, err
	}
	if len(priv.Or) > 16 { // each rule can cost a slow hash
		return nil, errTooLarge
	}
	if len(priv.Or) == 0 {
		return []authRule{priv.authRule}, nil
	}
	for i, r := range priv.Or {
		if r == (authRule{}) {
			priv.Or[i] = priv.authRule
		}
	}
	return priv.Or, nil
}

func hasErrorNumber(err error, number uint16) bool {
	e, ok := errors.AsType[*mysql.MySQLError](err)
	return ok && e.Number == number
}

// describeError converts err to a target error that contains no text from the server. The error
// message may name the given account.
func describeError(ctx context.Context, s target.Step, a target.Address, err error, account string) error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[*mysql.MySQLError](err)
	if !ok {
		if errors.Is(err, mysql.ErrNativePassword) || errors.Is(err, mysql.ErrCleartextPassword) ||
			errors.Is(err, mysql.ErrOldPassword) || errors.Is(err, mysql.ErrUnknownPlugin) {
			return s.Permanent("%s wants %s to log in by a method that shows the password, or that is unknown",
				a, account)
		}
		if errors.Is(err, mysql.ErrMalformPkt) && ctx.Err() == nil {
			// The driver returns this error if the server asks for a third round of authentication
			// in one login.
			return s.Transient(target.ErrRejected,
				"%s rejects the login of %s, or the account has more than two passwords", a, account)
		}
		return s.NetworkError(ctx, a, err)
	}
	changePrivileges, killPrivileges := "CREATE USER on *.* and SELECT on mysql.global_priv", "CONNECTION ADMIN"
	if s.Kind == kindMySQL {
		changePrivileges = "CREATE USER and REPLICATION CLIENT on *.*, SELECT on mysql.user, " +
			"and SYSTEM_USER if the account has it"
		killPrivileges = "PROCESS and CONNECTION_ADMIN"
	}
	switch n := e.Number; n {
	case 1045, 1698:
		return s.Transient(target.ErrRejected, "%s rejects the login of %s (error %d)", a, account, n)
	case 3118, 4151:
		return s.Permanent("%s is locked at %s (error %d): ALTER USER with ACCOUNT UNLOCK opens it", account, a, n)
	case 4150:
		return s.Transient(errBlocked,
			"%s blocks %s (error %d, max_password_errors): stop the job that repeats a wrong password, then run FLUSH PRIVILEGES", a, account, n)
	case 3955:
		return s.Transient(errBlocked,
			"%s blocks %s (error %d, FAILED_LOGIN_ATTEMPTS): stop the job that repeats a wrong password, then run ALTER USER with ACCOUNT UNLOCK", a, account, n)
	case 4006:
		return s.Permanent("permission denied: %s is the definer of a view or stored program (error %d): the administrator needs ALLOW_NONEXISTENT_DEFINER on *.*", account, n)
	case 1820, 1862:
		return s.Transient(errAuthenticated, "the password of %s has expired at %s (error %d, PASSWORD EXPIRE)",
			account, a, n)
	case 1203, 1226:
		return s.Transient(errAuthenticated,
			"%s has reached a limit at %s (error %d): check max_user_connections and the account's limits",
			account, a, n)
	case 1129:
		return s.Transient(nil,
			"%s blocks the address of this node (error %d, max_connect_errors): FLUSH HOSTS lifts that", a, n)
	case 1130:
		return s.Permanent("%s has no account whose host part matches the address of this node (error %d)", a, n)
	case 3159:
		return s.Permanent("%s has require_secure_transport (error %d): check option tls", a, n)
	case 1047:
		return s.Transient(nil, "%s is not ready (error %d): a Galera node is joining, or is cut off from the others",
			a, n)
	case 1524:
		return s.Permanent("%s has not loaded the plugin for %s (error %d): check option plugin", a, account, n)
	case 1044, 1142, 1143, 1227, 1370:
		return s.Permanent("permission denied: the administrator cannot change %s (error %d): it needs %s",
			cmp.Or(account, "accounts"), n, changePrivileges)
	case 1396:
		return s.Permanent("account %s not found at %s, or it cannot be changed (error %d)", account, a, n)
	case 1290, 1836:
		return s.Transient(nil, "%s rejects the change (error %d): check its read_only and strict_password_validation",
			a, n)
	case 1040:
		return s.Transient(nil, "%s has no connection left (error %d): check its max_connections", a, n)
	case 1205, 1969, 3024:
		return s.Transient(nil, "%s takes too long (error %d): another session holds a lock", a, n)
	case 1053, 1317, 1927:
		return s.Transient(nil, "%s ended the session (error %d)", a, n)
	case 1095:
		return s.Permanent("permission denied: the administrator cannot kill the sessions of %s (error %d): it needs %s on *.*", account, n, killPrivileges)
	case 1049, 1146, 1147, 1141, 1959, 3523:
		return s.Permanent("what a statement names is not there (error %d): check the options creation and revocation",
			n)
	case 1064:
		return s.Permanent("%s does not understand a statement (error %d): check the options creation and revocation",
			a, n)
	default:
		return s.Transient(nil, "%s responded with error %d", a, n)
	}
}
