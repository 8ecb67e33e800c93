// Package mariadb changes the password of a MariaDB or MySQL account. The two servers share their
// protocol and most statements. This comment describes MariaDB, and mysql.go has the differences.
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
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

// The kinds of target in this package.
const (
	kindMariaDB = "mariadb"
	kindMySQL   = "mysql"
)

// rotator implements target.Target.
type rotator struct{ kind string }

// New returns the target of kind "mariadb".
func New() target.Target { return rotator{kindMariaDB} }

// call is the state of one rotation step.
type call struct {
	target.PasswordCall
	serverOptions
	// whether to verify by logging in as the account; if false, only the stored password hash is
	// checked
	verify   bool
	userHost string // host part of the account name, 'user'@'host'
	plugin   string // "" if the account keeps its plugin
}

func (t rotator) readOptions(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	c := &call{
		PasswordCall: o.PasswordCall(), serverOptions: readServerOptions(o), userHost: o.Text("user_host", "%"),
		verify: o.Choice("verify", "yes", "no") == "yes",
	}
	if t.kind == kindMariaDB {
		c.plugin = o.Choice("plugin", pluginNative, pluginEd25519)
	}
	c.ReadMode(o, "dual", "accounts")
	if c.plugin == pluginEd25519 && c.Accounts == nil {
		o.Fail("plugin=ed25519 is for mode=alternating")
	}
	return c, o.Err()
}

func (t rotator) Check(config map[string]string) error {
	_, err := t.readOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	return destinations(config)
}

func (t rotator) beginCall(a target.Attempt, name string) (*call, error) {
	c, err := t.readOptions(a.Config)
	if err = c.Begin(t.kind, name, a, err); err == nil && !target.AdminLogin(a.Admin).IsSet() {
		err = c.Permanent("this target needs an administrator: set option admin to a secret with the fields username and password")
	}
	return c, err
}

func (t rotator) Stage(ctx context.Context, a target.Attempt) (v target.Value, err error) {
	err = t.runStep(ctx, a, "stage", func(c *call, g *group) error {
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
	err := s.login(ctx, l)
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

// keepCached refills MySQL's authentication cache by logging in with l (see fillLoginCache). It
// does nothing if the options forbid logging in as the rotated account.
func (c *call) keepCached(ctx context.Context, s *server, l target.Login) error {
	if !c.verify {
		return nil
	}
	return s.fillLoginCache(ctx, l)
}

// keepOldCached refills MySQL's authentication cache for the old password (see keepCached). It does
// so only if the old and the new password belong to the same account, and the server still has the
// old password. A failed login would count toward FAILED_LOGIN_ATTEMPTS.
func (c *call) keepOldCached(ctx context.Context, s *server) error {
	if c.Kind != kindMySQL || c.Old.Username != c.New.Username {
		return nil
	}
	if rules, err := s.rules(ctx, c.account(c.Old)); err != nil || !admits(rules, c.Old) {
		return err
	}
	return c.keepCached(ctx, s, c.Old)
}

// ignoreAfterAuth returns nil if err occurred after the server accepted the password, and err
// otherwise.
func ignoreAfterAuth(err error) error {
	if errors.Is(err, errAuthenticated) {
		return nil
	}
	return err
}

func (t rotator) Apply(ctx context.Context, a target.Attempt) error {
	return t.runStep(ctx, a, "apply", func(c *call, g *group) error {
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
		next := []authRule{g.primary.passwordRule(cmp.Or(c.plugin, rules[0].Plugin), c.New.Password)}
		for _, r := range rules {
			if r.accepts(c.Old) {
				next = append(next, r)
			}
		}
		next = append(next, slices.DeleteFunc(rules, func(r authRule) bool { return r.accepts(c.Old) })...)
		if err := c.set(ctx, s, c.account(c.New), next); err != nil {
			return err
		}
		return c.keepOldCached(ctx, g.primary)
	})
}

func (t rotator) Verify(ctx context.Context, a target.Attempt) error {
	return t.runStep(ctx, a, "verify", func(c *call, g *group) error {
		logsIn := func(s *server) error {
			if err := ignoreAfterAuth(c.verifyLogin(ctx, g, s, c.New)); err != nil {
				return err
			}
			return c.keepOldCached(ctx, s)
		}
		if err := logsIn(g.primary); err != nil {
			return err
		}
		return g.forEachOther(logsIn)
	})
}

// Retire removes the old password, and waits until the removal has reached the other servers.
func (t rotator) Retire(ctx context.Context, a target.Attempt) error {
	return t.runStep(ctx, a, "retire", func(c *call, g *group) error {
		if err := c.retire(ctx, g.primary.session); err != nil {
			return err
		}
		if err := c.keepCached(ctx, g.primary, c.New); err != nil {
			return err
		}
		return g.forEachOther(func(s *server) error {
			if c.Old.IsSet() {
				if err := g.waitForRules(ctx, s, c.account(c.Old), func(rules []authRule) bool {
					return !admits(rules, c.Old)
				}); err != nil {
					return err
				}
			}
			return c.keepCached(ctx, s, c.New)
		})
	})
}

// retire removes the old password. In alternating mode and on MySQL, it also removes all passwords
// except the new one from the account that has the new password.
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
	if c.Old.Username != c.New.Username || c.Kind == kindMySQL {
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

// Fence rolls back the rotation: it kills the rotation's database session and removes the new
// password. If the old password is invalid, it keeps the new one to avoid locking the account out.
func (t rotator) Fence(ctx context.Context, a target.Attempt) error {
	c, err := t.beginCall(a, "fence")
	if err != nil || c.New.Username == "" { // an attempt without new credentials has changed nothing
		return err
	}
	g := c.connect(ctx, c.Step, target.AdminLogin(a.Admin), c.SessionName(), false)
	defer g.close()
	at := g.servers[0]
	if err = g.err; err == nil {
		at, err = g.primary, c.fence(ctx, g.primary.session)
	}
	if err == nil {
		return c.keepOldCached(ctx, at)
	}
	// The rollback may have failed for the same reason as Apply, such as a missing privilege. If
	// the server rejects the new password, Apply had no effect and there is nothing to roll back,
	// so ignore the error.
	if errors.Is(err, errNoAccount) ||
		target.IsPermanent(err) && c.verify && target.IsRejected(at.login(ctx, c.New)) {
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
func (t rotator) runStep(ctx context.Context, a target.Attempt, name string, f func(*call, *group) error) error {
	c, err := t.beginCall(a, name)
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

// lock takes the server's named lock for each account that the rotation changes.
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
	return c.set(ctx, s, a, slices.DeleteFunc(slices.Clone(rules), which))
}

// set replaces the authentication rules of an account. If the list is empty, it stores a rule that
// rejects every login, because an account without rules would need no password.
func (c *call) set(ctx context.Context, s *session, a accountName, rules []authRule) error {
	rules = slices.DeleteFunc(slices.Clone(rules), authRule.isPlaceholder)
	if c.Kind == kindMySQL {
		return c.setMySQL(ctx, s, a, rules)
	}
	if len(rules) == 0 {
		rules = []authRule{{pluginNative, "invalid"}}
	}
	var clauses []string
	for _, r := range rules {
		// A backslash cannot be escaped reliably, because the escaping rules depend on sql_mode.
		if strings.Contains(r.Auth, `\`) {
			return c.Permanent("the account %s logs in through %s with a backslash in its settings, which cannot be written back", a, r.Plugin)
		}
		clauses = append(clauses, r.clause())
	}
	return s.exec(ctx, a.String(), "ALTER USER "+a.quoted()+" IDENTIFIED VIA "+strings.Join(clauses, " OR "))
}

// admits reports whether an account with these rules accepts a login.
func admits(rules []authRule, l target.Login) bool {
	return l.IsSet() && slices.ContainsFunc(rules, func(r authRule) bool { return r.accepts(l) })
}
