// Package mariadb changes the password of a MariaDB account.
//
// The "mode" option selects how passwords are rotated:
//   - dual: one account accepts both passwords until the old password is retired.
//   - alternating: two accounts take turns. Use this mode behind a proxy that supports only one
//     password per account.
//
// Since MariaDB 10.4, an account can have several authentication rules (IDENTIFIED VIA … OR …).
// Apply adds a rule for the new password, Retire removes the old password's rule, and Fence (the
// rollback) removes the new password's rule.
//
// These changes are idempotent and safe if they arrive late. Apply first checks that the old
// password is valid, so a delayed call cannot restore a retired password. Each change takes a named
// lock on the account. If a session of a former Raft leader still holds the lock, that session is
// killed.
//
// The order of the rules matters to clients. For each rule after the first, the server sends an
// authentication switch request. go-sql-driver, PyMySQL and older C libraries handle only one such
// request per login. So the new password comes first and the old password second. Both use
// mysql_native_password, the plugin that clients start with. The ed25519 plugin always needs a
// switch request, so it is supported only in alternating mode.
//
// NewUsers creates and drops accounts for leases.
package mariadb

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

// rotator implements target.Target.
type rotator struct{}

// New returns the target of kind "mariadb".
func New() target.Target { return rotator{} }

// call is the state of one rotation step.
type call struct {
	target.PasswordCall
	serverOptions
	// whether to verify by logging in as the account; if false, only the stored password hash is
	// checked
	verify   bool
	userHost string // host part of the account name, 'user'@'host'
	plugin   string
}

func readOptions(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	c := &call{
		PasswordCall: o.PasswordCall(), serverOptions: readServerOptions(o), userHost: o.Text("user_host", "%"),
		plugin: o.Choice("plugin", pluginNative, pluginEd25519),
		verify: o.Choice("verify", "yes", "no") == "yes",
	}
	c.ReadMode(o, "dual", "accounts")
	if c.plugin == pluginEd25519 && c.Accounts == nil {
		o.Fail("plugin=ed25519 is for mode=alternating")
	}
	return c, o.Err()
}

func (rotator) Check(config map[string]string) error {
	_, err := readOptions(config)
	return err
}

func beginCall(a target.Attempt, name string) (*call, error) {
	c, err := readOptions(a.Config)
	if err = c.Begin("mariadb", name, a, err); err == nil && !target.AdminLogin(a.Admin).IsSet() {
		err = c.Permanent("MariaDB lets no account add a password to itself: set option admin to a secret with the fields username and password")
	}
	return c, err
}

func (rotator) Stage(ctx context.Context, a target.Attempt) (v target.Value, err error) {
	err = runStep(ctx, a, "stage", func(c *call, g *group) error {
		name, err := c.NextAccount()
		if err != nil {
			return err
		}
		if _, err := g.primary.rules(ctx, accountName{name, c.userHost}); err != nil {
			return err
		}
		if c.MustVerifyOld() {
			// Ignore errBlocked (too many failed logins), because changing the password unblocks
			// the account. verifyLogin has already checked the old password against the stored
			// hash.
			if err := ignoreAfterAuth(c.verifyLogin(ctx, g, g.primary, c.Old)); err != nil &&
				!errors.Is(err, errBlocked) {
				return err
			}
		}
		v, err = c.NextValue()
		return err
	})
	return v, err
}

// verifyLogin checks the account's stored password hash on server s, and then logs in. The hash
// check is needed because the server returns the same login error for a wrong password, a
// disallowed host and a missing certificate.
func (c *call) verifyLogin(ctx context.Context, g *group, s *server, l target.Login) error {
	if s == g.primary {
		if err := c.checkStoredPassword(ctx, s.session, l); err != nil {
			return err
		}
	} else if err := g.waitForRules(ctx, s, c.account(l), func(rules []authRule) bool {
		return admits(rules, l)
	}); err != nil {
		return err
	}
	if !c.verify {
		return nil
	}
	err := c.login(ctx, s, l)
	if !target.IsRejected(err) {
		return err
	}
	why := "the host part of the account, or another account with this name,"
	if priv, _ := s.readSettings(ctx, c.account(l)); strings.Trim(string(priv["ssl_type"]), "0") != "" &&
		(s.addr.TLS == nil || string(priv["ssl_type"]) != "1") {
		why = "its demand for TLS or a client certificate (REQUIRE)"
	}
	return c.Permanent("%s has this password at %s, but %s keeps this node out: let the nodes in, or set verify=no",
		c.account(l), s.addr, why)
}

// checkStoredPassword returns nil if the account's stored authentication rules accept l.
func (c *call) checkStoredPassword(ctx context.Context, s *session, l target.Login) error {
	rules, err := s.rules(ctx, c.account(l))
	if err == nil && !admits(rules, l) {
		return c.WrongPassword(l, s.addr)
	}
	return err
}

func (c *call) login(ctx context.Context, s *server, l target.Login) error {
	session, err := openSession(ctx, c.Step, s.addr, l, "hizo verify", false)
	if err == nil {
		session.close()
	}
	return err
}

// ignoreAfterAuth returns nil if err occurred after the server accepted the password, and err
// otherwise.
func ignoreAfterAuth(err error) error {
	if errors.Is(err, errAuthenticated) {
		return nil
	}
	return err
}

func (rotator) Apply(ctx context.Context, a target.Attempt) error {
	return runStep(ctx, a, "apply", func(c *call, g *group) error {
		s := g.primary.session
		if err := c.lock(ctx, s); err != nil {
			return err
		}
		rules, err := s.rules(ctx, c.account(c.New))
		if err != nil || admits(rules, c.New) {
			return err
		}
		if c.MustVerifyOld() {
			if err := c.checkStoredPassword(ctx, s, c.Old); err != nil {
				return err
			}
		}
		next := []authRule{passwordRule(c.plugin, c.New.Password)}
		for _, r := range rules {
			if r.accepts(c.Old) {
				next = append(next, r)
			}
		}
		next = append(next, slices.DeleteFunc(rules, func(r authRule) bool { return r.accepts(c.Old) })...)
		return s.set(ctx, c.account(c.New), next)
	})
}

func (rotator) Verify(ctx context.Context, a target.Attempt) error {
	return runStep(ctx, a, "verify", func(c *call, g *group) error {
		logsIn := func(s *server) error { return ignoreAfterAuth(c.verifyLogin(ctx, g, s, c.New)) }
		if err := logsIn(g.primary); err != nil {
			return err
		}
		return g.forEachOther(logsIn)
	})
}

// Retire removes the old password, and waits until the removal has reached the other servers.
func (rotator) Retire(ctx context.Context, a target.Attempt) error {
	return runStep(ctx, a, "retire", func(c *call, g *group) error {
		if err := c.retire(ctx, g.primary.session); err != nil || !c.Old.IsSet() {
			return err
		}
		return g.forEachOther(func(s *server) error {
			return g.waitForRules(ctx, s, c.account(c.Old), func(rules []authRule) bool {
				return !admits(rules, c.Old)
			})
		})
	})
}

// retire removes the old password. In alternating mode, it also leaves the new password as the only
// password of the newly active account.
func (c *call) retire(ctx context.Context, s *session) error {
	if err := c.lock(ctx, s); err != nil {
		return err
	}
	rules, err := s.rules(ctx, c.account(c.New))
	if err != nil {
		return err
	}
	if !admits(rules, c.New) {
		return c.WrongPassword(c.New, s.addr)
	}
	if c.Old.Username != c.New.Username {
		err = c.removeRules(ctx, s, c.account(c.New), rules, func(r authRule) bool {
			return r.isPassword() && !r.accepts(c.New)
		})
		if err != nil || c.Old.Username == "" {
			return err
		}
		if rules, err = s.rules(ctx, c.account(c.Old)); err != nil && !errors.Is(err, errNoAccount) {
			return err
		}
	}
	return c.removeRules(ctx, s, c.account(c.Old), rules, func(r authRule) bool { return r.accepts(c.Old) })
}

// Fence rolls the attempt back: it kills the attempt's database session and removes the new
// password. It keeps the new password if the old one is invalid, to avoid locking the account out.
func (rotator) Fence(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "fence")
	if err != nil || c.New.Username == "" { // an attempt without new credentials has changed nothing
		return err
	}
	g := c.connect(ctx, c.Step, target.AdminLogin(a.Admin), c.SessionName(), false)
	defer g.close()
	at := g.servers[0]
	if err = g.err; err == nil {
		at, err = g.primary, c.fence(ctx, g.primary.session)
	}
	// Apply and the rollback can fail for the same reason, such as a missing privilege. If the
	// server rejects the new password, there is nothing to roll back, so ignore the error.
	if errors.Is(err, errNoAccount) ||
		target.IsPermanent(err) && c.verify && target.IsRejected(c.login(ctx, at, c.New)) {
		return nil
	}
	return err
}

func (c *call) fence(ctx context.Context, s *session) error {
	if err := c.lock(ctx, s); err != nil {
		return err
	}
	rules, err := s.rules(ctx, c.account(c.New))
	if err != nil || c.account(c.Old) == c.account(c.New) && !admits(rules, c.Old) {
		return err
	}
	return c.removeRules(ctx, s, c.account(c.New), rules, func(r authRule) bool { return r.accepts(c.New) })
}

// runStep logs in as the administrator, finds the primary and runs f.
func runStep(ctx context.Context, a target.Attempt, name string, f func(*call, *group) error) error {
	c, err := beginCall(a, name)
	if err != nil {
		return err
	}
	g := c.connect(ctx, c.Step, target.AdminLogin(a.Admin), c.SessionName(), false)
	defer g.close()
	if g.err != nil {
		return g.err
	}
	return f(c, g)
}

// lock takes the named lock of each account that the attempt changes.
func (c *call) lock(ctx context.Context, s *session) error {
	locks := []accountName{c.account(c.New)}
	if c.Old.Username != "" && c.Old.Username != c.New.Username {
		locks = append(locks, c.account(c.Old))
	}
	slices.SortFunc(locks, func(a, b accountName) int { return strings.Compare(a.user, b.user) })
	for _, account := range locks {
		if err := s.lock(ctx, account); err != nil {
			return err
		}
	}
	return nil
}

func (c *call) account(l target.Login) accountName { return accountName{l.Username, c.userHost} }

// removeRules removes the account's authentication rules that match a predicate. It writes nothing
// if no rule matches.
func (c *call) removeRules(
	ctx context.Context, s *session, a accountName, rules []authRule, which func(authRule) bool,
) error {
	if !slices.ContainsFunc(rules, which) {
		return nil
	}
	return s.set(ctx, a, slices.DeleteFunc(slices.Clone(rules), which))
}

// admits reports whether an account with these rules accepts a login.
func admits(rules []authRule, l target.Login) bool {
	return l.IsSet() && slices.ContainsFunc(rules, func(r authRule) bool { return r.accepts(l) })
}
