package mariadb

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/hizo/hizo/cluster/target"
)

// users manages MariaDB or MySQL accounts for leases.
//
// The server commits each statement separately, so a crash can leave an account with only some of
// its privileges. A retry of Create runs all statements again, so those in the "creation" option
// must be idempotent, like GRANT.
//
// The server can expire a password only after a whole number of days (PASSWORD EXPIRE INTERVAL). A
// shorter lease therefore expires on time only if Hizo is running and drops the account.
//
// Drop first locks the account (ACCOUNT LOCK), so logins fail even if Drop is interrupted. Tables
// are kept, because they belong to databases and not to accounts.
type users struct{ kind string }

// NewUsers returns the target.Users implementation that manages MariaDB accounts for leases.
func NewUsers() target.Users { return users{kindMariaDB} }

// userCall is the state of one call that creates, renews or drops the database user of a lease.
type userCall struct {
	target.UserCall
	serverOptions
	account    accountName
	plugin     string
	creation   string
	revocation string
}

func (t users) readUserOptions(config map[string]string) (*userCall, error) {
	o := target.ReadOptions(config)
	c := &userCall{
		serverOptions: readServerOptions(o), account: accountName{host: o.Text("user_host", "%")},
		plugin: pluginCachingSHA2, creation: o.Template("creation"), revocation: o.Template("revocation"),
	}
	if t.kind == kindMariaDB {
		c.plugin = o.Choice("plugin", pluginNative, pluginEd25519)
	}
	return c, o.Err()
}

func (t users) Check(config map[string]string) error {
	_, err := t.readUserOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (users) Destinations(config map[string]string) []string {
	return destinations(config)
}

func (t users) beginUserCall(ctx context.Context, u target.User, name string) (*userCall, *group, error) {
	c, err := t.readUserOptions(u.Config)
	if err := c.Begin(t.kind, name, u, err); err != nil {
		return nil, nil, err
	}
	c.account.user = u.Name
	if name == "drop" && len(c.hosts)+len(c.verifyAt) > 1 {
		c.afterLogin = c.lockOut
	}
	return c, c.connect(ctx, c.Step, c.Admin, c.SessionName(), true), nil
}

// lockPrimary takes the account's lock at the primary, and returns the primary.
func (c *userCall) lockPrimary(ctx context.Context, g *group) (*server, error) {
	if g.err != nil {
		return nil, g.err
	}
	return g.primary, g.primary.lock(ctx, c.account)
}

// Create creates the user on the primary, and waits until it has replicated to the servers in the
// "verify_at" option.
func (t users) Create(ctx context.Context, u target.User) error {
	c, g, err := t.beginUserCall(ctx, u, "create")
	if err != nil {
		return err
	}
	defer g.close()
	s, err := c.lockPrimary(ctx, g)
	if err != nil {
		return err
	}
	account := c.account.quoted()
	login := target.Login{Username: u.Name, Password: u.Password}
	// Create the account with a random password, and set the real password last. Any replica that
	// has the real password then also has the user's privileges.
	unknown, rule := s.passwordRule(c.plugin, target.NewPassword(target.PasswordLength)),
		s.passwordRule(c.plugin, u.Password)
	for _, statement := range []string{
		"CREATE USER IF NOT EXISTS " + account + " " + unknown.identified(c.Kind),
		c.fill(c.creation),
		"ALTER USER " + account + " " + rule.identified(c.Kind) + " " + expiryClause(time.Now(), u.Expires) +
			" ACCOUNT UNLOCK",
	} {
		if statement == "" {
			continue
		}
		if err := s.exec(ctx, c.account.String(), statement); err != nil {
			return err
		}
	}
	for _, s := range g.servers[len(c.hosts):] {
		if s.err != nil {
			return s.err
		}
		if err := g.waitForRules(ctx, s, c.account, func(rules []authRule) bool {
			return admits(rules, login)
		}); err != nil {
			return err
		}
		if err := s.fillLoginCache(ctx, login); err != nil {
			return err
		}
	}
	return s.fillLoginCache(ctx, login)
}

func (t users) Renew(ctx context.Context, u target.User) error {
	c, g, err := t.beginUserCall(ctx, u, "renew")
	if err != nil {
		return err
	}
	defer g.close()
	s, err := c.lockPrimary(ctx, g)
	if err != nil {
		return err
	}
	text, err := s.priv(ctx, c.account)
	if err != nil {
		return err
	}
	var priv struct {
		Changed int64 `json:"password_last_changed"`
	}
	if err := json.Unmarshal(text, &priv); err != nil {
		return s.unknownFormat(c.account)
	}
	return s.exec(ctx, c.account.String(),
		"ALTER USER "+c.account.quoted()+" "+expiryClause(time.Unix(priv.Changed, 0), u.Expires))
}

// Drop drops the user on every configured server that is not a replica, because after a failover
// the user may exist only on the former primary. On each replica, Drop waits until the user is gone
// and kills the user's sessions. Drop returns an error if any configured server is unreachable.
func (t users) Drop(ctx context.Context, u target.User) error {
	return target.RetrySkipped(ctx, func(ctx context.Context) error { return t.dropEverywhere(ctx, u) })
}

// lockOut locks the account and kills its sessions on one server, so that a hung server does not
// delay that. It ignores errors, because dropEverywhere repeats both steps.
func (c *userCall) lockOut(ctx context.Context, s *server) {
	if c.checkWritable(s) == nil && !s.replica && !s.required {
		_ = s.exec(ctx, c.account.String(), "ALTER USER IF EXISTS "+c.account.quoted()+" ACCOUNT LOCK")
	}
	_, _ = s.killUser(ctx, c.User.Name)
}

func (t users) dropEverywhere(ctx context.Context, u target.User) error {
	c, g, err := t.beginUserCall(ctx, u, "drop")
	if err != nil {
		return err
	}
	defer g.close()
	var mark error
	done := map[string]bool{} // keyed by server.identity
	for _, s := range g.servers {
		if s != g.primary && (c.checkWritable(s) != nil || s.replica || s.required || done[s.identity()]) {
			continue
		}
		done[s.identity()] = true
		if failed := c.drop(ctx, s); failed != nil {
			err = cmp.Or(err, failed)
		} else {
			mark = target.ErrPartial
		}
	}
	if len(done) == 0 {
		err = g.err
	}
	for _, s := range g.servers {
		if err = cmp.Or(err, s.err); s.err != nil || s == g.primary {
			continue
		}
		if mark != nil {
			err = cmp.Or(err, g.waitForRules(ctx, s, c.account, func(rules []authRule) bool { return rules == nil }))
		}
		err = cmp.Or(err, c.kill(ctx, s))
	}
	return target.Annotate(err, mark, "")
}

// HoldSession implements target.SessionHolder.
func (t users) HoldSession(ctx context.Context, u target.User) func(context.Context) error {
	c, g, err := t.beginUserCall(ctx, u, "dry-run")
	if err != nil {
		return func(context.Context) error { return nil }
	}
	var held *session
	if g.primary != nil {
		// Ignore a failed login. It can fail even if the lease role is configured correctly, for
		// example if the "user_host" option excludes this node.
		login := target.Login{Username: u.Name, Password: u.Password}
		held, _ = openSession(ctx, c.Step, g.primary.addr, login, "hizo dry-run", false)
	}
	return func(ctx context.Context) error {
		defer g.close()
		if held == nil {
			return nil
		}
		// Check whether the session is still open. If the administrator lacks the privilege to kill
		// it, MariaDB's KILL USER can report success without closing it.
		open := held.PingContext(ctx) == nil
		if held.close(); !open {
			return nil
		}
		for { // without the privilege, KILL can fail until the server has noticed the logout
			if _, err := g.primary.killUser(ctx, u.Name); !hasErrorNumber(err, 1095) || target.Pause(ctx) != nil {
				return describeError(ctx, c.Step, held.addr, &mysql.MySQLError{Number: 1095}, c.account.String())
			}
		}
	}
}

func (c *userCall) drop(ctx context.Context, s *server) error {
	if err := s.lock(ctx, c.account); err != nil {
		return err
	}
	account := c.account.quoted()
	if err := s.exec(ctx, c.account.String(), "ALTER USER IF EXISTS "+account+" ACCOUNT LOCK"); err != nil {
		return err
	}
	if err := c.kill(ctx, s); err != nil {
		return err
	}
	if c.revocation != "" {
		if _, err := s.priv(ctx, c.account); !errors.Is(err, errNoAccount) { // REVOKE would fail if the user no longer exists
			if err := s.exec(ctx, c.account.String(), c.fill(c.revocation)); err != nil {
				return err
			}
		}
	}
	return s.exec(ctx, c.account.String(), "DROP USER IF EXISTS "+account)
}

// kill kills the user's sessions on one server. It must run on each server, because KILL is not
// replicated.
func (c *userCall) kill(ctx context.Context, s *server) error {
	for {
		if killed, err := s.killUser(ctx, c.User.Name); err != nil || killed == 0 {
			return describeError(ctx, c.Step, s.addr, err, c.account.String())
		}
		if err := target.Pause(ctx); err != nil {
			return c.NetworkError(ctx, s.addr, err)
		}
	}
}

// killUser asks the server to terminate the user's sessions, and returns the number of those
// sessions. It returns the driver's error unchanged.
func (s *server) killUser(ctx context.Context, user string) (int64, error) {
	if s.Kind == kindMySQL {
		return s.killMySQL(ctx, user)
	}
	result, err := s.ExecContext(ctx, "KILL HARD USER "+quoteName(user))
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

func (c *userCall) fill(text string) string {
	return target.FillTemplate(text, c.account.quoted(), target.SQLTimestamp(c.User.Expires))
}

// expiryClause returns the SQL clause that expires a password after the interval from `set` to
// `end`. The interval is rounded up to whole days, the only unit that the server supports.
func expiryClause(set, end time.Time) string {
	const day = 24 * time.Hour
	days := max(1, (end.Sub(set)+day-1)/day)
	return "PASSWORD EXPIRE INTERVAL " + strconv.Itoa(int(days)) + " DAY"
}
