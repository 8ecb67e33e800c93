package mariadb

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"time"

	"github.com/hizo/hizo/cluster/target"
)

// users makes MariaDB accounts for leases.
//
// MariaDB commits each statement by itself, so a crash can leave an account without all its rights. Then Create begins again.
// So the statements of option creation must be repeatable, as GRANT is. The server can end a password by itself, but only after
// whole days (PASSWORD EXPIRE INTERVAL): shorter leases are ended by the cluster alone.
//
// Drop begins with ACCOUNT LOCK: if it stops in the middle, nobody can log in all the same. Tables stay, because they belong to
// databases and not to accounts.
type users struct{}

// NewUsers returns the manager of lease users of kind "mariadb".
func NewUsers() target.Users { return users{} }

// UserCall is one call.
type userCall struct {
	target.UserCall
	serverOptions
	account    accountName
	plugin     string
	creation   string
	revocation string
}

func readUserOptions(config map[string]string) (*userCall, error) {
	o := target.ReadOptions(config)
	c := &userCall{
		serverOptions: readServerOptions(o), account: accountName{host: o.Text("user_host", "%")}, plugin: o.Choice("plugin", pluginNative, pluginEd25519),
		creation: o.Template("creation"), revocation: o.Template("revocation"),
	}
	return c, o.Err()
}

func (users) Check(config map[string]string) error {
	_, err := readUserOptions(config)
	return err
}

func beginUserCall(ctx context.Context, u target.User, name string) (*userCall, *group, error) {
	c, err := readUserOptions(u.Config)
	if err := c.Begin("mariadb", name, u, err); err != nil {
		return nil, nil, err
	}
	c.account.user = u.Name
	return c, c.connect(ctx, c.Step, c.Admin, c.SessionName(), true), nil
}

// locked returns the primary, with the lock of the account.
func (c *userCall) locked(ctx context.Context, g *group) (*server, error) {
	if g.err != nil {
		return nil, g.err
	}
	return g.primary, g.primary.lock(ctx, c.account)
}

// Create makes the user at the primary, and waits for the servers in option verify_at.
func (users) Create(ctx context.Context, u target.User) error {
	c, g, err := beginUserCall(ctx, u, "create")
	if err != nil {
		return err
	}
	defer g.close()
	s, err := c.locked(ctx, g)
	if err != nil {
		return err
	}
	account := c.account.quoted()
	for _, statement := range []string{
		"CREATE USER IF NOT EXISTS " + account + " IDENTIFIED VIA mysql_native_password USING 'invalid'",
		c.fill(c.creation),
		"ALTER USER " + account + " IDENTIFIED VIA " + passwordRule(c.plugin, u.Password).clause() + " " + expire(time.Now(), u.Expires) + " ACCOUNT UNLOCK",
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
		if err := g.await(ctx, s, c.account, func(rules []authRule) bool {
			return admits(rules, target.Login{Username: u.Name, Password: u.Password})
		}); err != nil {
			return err
		}
	}
	return nil
}

func (users) Renew(ctx context.Context, u target.User) error {
	c, g, err := beginUserCall(ctx, u, "renew")
	if err != nil {
		return err
	}
	defer g.close()
	s, err := c.locked(ctx, g)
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
		return c.Permanent("mysql.global_priv of %s holds what this program does not know", c.account)
	}
	return s.exec(ctx, c.account.String(), "ALTER USER "+c.account.quoted()+" "+expire(time.Unix(priv.Changed, 0), u.Expires))
}

// Drop drops the user at each named server that is no replica, because a former primary may have it
// alone. At the replicas it waits until the user is gone, and ends the user's sessions. It fails as
// long as a named server is unreachable.
func (users) Drop(ctx context.Context, u target.User) error {
	c, g, err := beginUserCall(ctx, u, "drop")
	if err != nil {
		return err
	}
	defer g.close()
	var mark error
	done := map[string]bool{} // by identity
	for _, s := range g.servers {
		if s != g.primary && (c.writable(s) != nil || s.replica || s.required || done[s.identity()]) {
			continue
		}
		done[s.identity()] = true
		if failed := c.drop(ctx, s); failed != nil {
			err = cmp.Or(err, failed)
		} else {
			mark = target.ErrPartly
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
			err = cmp.Or(err, g.await(ctx, s, c.account, func(rules []authRule) bool { return rules == nil }))
		}
		err = cmp.Or(err, c.kill(ctx, s))
	}
	return target.Annotate(err, mark, "")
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
		if _, err := s.priv(ctx, c.account); !errors.Is(err, errNoAccount) { // REVOKE fails for a user who is gone
			if err := s.exec(ctx, c.account.String(), c.fill(c.revocation)); err != nil {
				return err
			}
		}
	}
	return s.exec(ctx, c.account.String(), "DROP USER IF EXISTS "+account)
}

// kill ends the user's sessions at one server. KILL is not replicated.
func (c *userCall) kill(ctx context.Context, s *server) error {
	for {
		result, err := s.ExecContext(ctx, "KILL HARD USER "+quoteName(c.User.Name))
		if err != nil {
			return describeError(ctx, c.Step, s.addr, err, c.account.String())
		}
		if killed, _ := result.RowsAffected(); killed == 0 { // this driver always knows the number
			return nil
		}
		if err := target.Pause(ctx); err != nil {
			return c.NetworkError(ctx, s.addr, err)
		}
	}
}

func (c *userCall) fill(text string) string {
	return target.FillTemplate(text, c.account.quoted(), target.SQLTimestamp(c.User.Expires))
}

// expire writes how many days after a time the password ends. The server counts whole days only.
func expire(set, end time.Time) string {
	const day = 24 * time.Hour
	days := max(1, (end.Sub(set)+day-1)/day)
	return "PASSWORD EXPIRE INTERVAL " + strconv.Itoa(int(days)) + " DAY"
}
