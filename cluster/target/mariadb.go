package target

import (
	"context"
	"errors"
	"slices"
	"strings"
)

// mariadb changes the password of a MariaDB account.
//
//	mode=dual          one account, which accepts both passwords until the old one is retired
//	mode=alternating   two accounts in turn, for a proxy between client and server that knows one password per account
//
// Since 10.4 an account can have several rules, each of which lets a login in (IDENTIFIED VIA … OR …). Apply adds a rule for
// the new password, Retire removes the old one's, and Fence removes the new one's. These changes may be repeated or arrive
// late, and undo nothing. Apply also checks that the old password is valid. So a call that arrives after another rotation does
// not bring back a retired password. A session that changes an account holds a named lock on it, and the next session ends the
// one that holds the lock.
//
// The order of the rules matters to clients. The server tries the first rule with what the client sent unasked, and asks the
// client again for each further rule. go-sql-driver, PyMySQL and older C libraries answer such a question once. So the new
// password comes first and the old one second, and both are of the kind that clients send unasked. The server always asks for
// ed25519, so that is only for two accounts.
type mariadb struct{}

// NewMariaDB makes the target of kind "mariadb".
func NewMariaDB() Target { return mariadb{} }

// myCall is one call.
type myCall struct {
	passwordCall
	myOptions
	verify   bool   // false: nodes can't log in as the account, so its stored hash is the proof
	userHost string // the hosts that the account may come from
	plugin   string
}

func readMariaDB(config map[string]string) (*myCall, error) {
	o := read(config)
	c := &myCall{
		passwordCall: o.password(), myOptions: o.mariadb(), userHost: o.text("user_host", "%"), plugin: o.choice("plugin", myNative, myEd25519),
		verify: o.choice("verify", "yes", "no") == "yes",
	}
	c.alternating(o, "dual", "accounts")
	if c.plugin == myEd25519 && c.turns == nil {
		o.fail("plugin=ed25519 is for mode=alternating")
	}
	return c, o.done()
}

func (mariadb) Check(config map[string]string) error {
	_, err := readMariaDB(config)
	return err
}

func beginMariaDB(a Attempt, name string) (*myCall, error) {
	c, err := readMariaDB(a.Config)
	if err = c.begin("mariadb", name, a, err); err == nil && !adminOf(a.Admin).given() {
		err = c.permanent("MariaDB lets no account add a password to itself: set option admin to a secret with the fields username and password")
	}
	return c, err
}

func (mariadb) Stage(ctx context.Context, a Attempt) (v Value, err error) {
	err = myStep(ctx, a, "stage", func(c *myCall, g *myGroup) error {
		name, err := c.nextAccount()
		if err != nil {
			return err
		}
		if _, err := g.primary.rules(ctx, myAccount{name, c.userHost}); err != nil {
			return err
		}
		if c.mustProve() {
			// A blocked account has the right hash, and the rotation lifts the block.
			if err := proven(c.prove(ctx, g, g.primary, c.old)); err != nil && !errors.Is(err, errBlocked) {
				return err
			}
		}
		v, err = c.stage()
		return err
	})
	return v, err
}

// prove checks that the account has the password at a server, and then logs in. The server answers a wrong password, a wrong host and a
// missing certificate alike. The stored hash tells them apart.
func (c *myCall) prove(ctx context.Context, g *myGroup, s *myServer, l login) error {
	if s == g.primary {
		if err := c.has(ctx, s.mySession, l); err != nil {
			return err
		}
	} else if err := g.await(ctx, s, c.account(l), func(rules []myRule) bool { return admits(rules, l) }); err != nil {
		return err
	}
	if !c.verify {
		return nil
	}
	err := c.login(ctx, s, l)
	if !refused(err) {
		return err
	}
	why := "the host part of the account, or another account with this name,"
	if priv, _ := s.settings(ctx, c.account(l)); strings.Trim(string(priv["ssl_type"]), "0") != "" && (s.addr.tls == nil || string(priv["ssl_type"]) != "1") {
		why = "its demand for TLS or a client certificate (REQUIRE)"
	}
	return c.permanent("%s has this password at %s, but %s keeps this node out: let the nodes in, or set verify=no", c.account(l), s.addr, why)
}

// has returns nil if the stored rules of the account accept a login.
func (c *myCall) has(ctx context.Context, s *mySession, l login) error {
	rules, err := s.rules(ctx, c.account(l))
	if err == nil && !admits(rules, l) {
		return c.notThePassword(l, s.addr)
	}
	return err
}

func (c *myCall) login(ctx context.Context, s *myServer, l login) error {
	session, err := myConnect(ctx, c.step, s.addr, l, "hizo verify", false)
	if err == nil {
		session.close()
	}
	return err
}

// proven drops an error that came after the server had accepted the password.
func proven(err error) error {
	if errors.Is(err, errAuthenticated) {
		return nil
	}
	return err
}

func (mariadb) Apply(ctx context.Context, a Attempt) error {
	return myStep(ctx, a, "apply", func(c *myCall, g *myGroup) error {
		s := g.primary.mySession
		if err := c.lock(ctx, s); err != nil {
			return err
		}
		rules, err := s.rules(ctx, c.account(c.new))
		if err != nil || admits(rules, c.new) {
			return err
		}
		if c.mustProve() {
			if err := c.has(ctx, s, c.old); err != nil {
				return err
			}
		}
		next := []myRule{myHash(c.plugin, c.new.password)}
		for _, r := range rules {
			if r.passes(c.old) {
				next = append(next, r)
			}
		}
		next = append(next, slices.DeleteFunc(rules, func(r myRule) bool { return r.passes(c.old) })...)
		return s.set(ctx, c.account(c.new), next)
	})
}

func (mariadb) Verify(ctx context.Context, a Attempt) error {
	return myStep(ctx, a, "verify", func(c *myCall, g *myGroup) error {
		logsIn := func(s *myServer) error { return proven(c.prove(ctx, g, s, c.new)) }
		if err := logsIn(g.primary); err != nil {
			return err
		}
		return g.others(logsIn)
	})
}

// Retire removes the old password, and waits until the other servers have followed.
func (mariadb) Retire(ctx context.Context, a Attempt) error {
	return myStep(ctx, a, "retire", func(c *myCall, g *myGroup) error {
		if err := c.retire(ctx, g.primary.mySession); err != nil || !c.old.given() {
			return err
		}
		return g.others(func(s *myServer) error {
			return g.await(ctx, s, c.account(c.old), func(rules []myRule) bool { return !admits(rules, c.old) })
		})
	})
}

// retire also removes every other password of the new account, if there are two accounts.
func (c *myCall) retire(ctx context.Context, s *mySession) error {
	if err := c.lock(ctx, s); err != nil {
		return err
	}
	rules, err := s.rules(ctx, c.account(c.new))
	if err != nil {
		return err
	}
	if !admits(rules, c.new) {
		return c.notThePassword(c.new, s.addr)
	}
	if c.old.username != c.new.username {
		err = c.without(ctx, s, c.account(c.new), rules, func(r myRule) bool { return r.isPassword() && !r.passes(c.new) })
		if err != nil || c.old.username == "" {
			return err
		}
		if rules, err = s.rules(ctx, c.account(c.old)); err != nil && !errors.Is(err, errNoAccount) {
			return err
		}
	}
	return c.without(ctx, s, c.account(c.old), rules, func(r myRule) bool { return r.passes(c.old) })
}

// Fence ends the attempt's session and removes the new password, unless the old one is not valid: then nobody could log in.
func (mariadb) Fence(ctx context.Context, a Attempt) error {
	c, err := beginMariaDB(a, "fence")
	if err != nil || c.new.username == "" { // without a new value, the attempt has changed nothing
		return err
	}
	g := c.connect(ctx, c.step, adminOf(a.Admin), c.session(), false)
	defer g.close()
	at := g.servers[0]
	if err = g.err; err == nil {
		at, err = g.primary, c.fence(ctx, g.primary.mySession)
	}
	// What made Apply fail, such as a missing right, fails here too. It does not matter if the new password is not valid.
	if errors.Is(err, errNoAccount) || isPermanent(err) && c.verify && refused(c.login(ctx, at, c.new)) {
		return nil
	}
	return err
}

func (c *myCall) fence(ctx context.Context, s *mySession) error {
	if err := c.lock(ctx, s); err != nil {
		return err
	}
	rules, err := s.rules(ctx, c.account(c.new))
	if err != nil || c.account(c.old) == c.account(c.new) && !admits(rules, c.old) {
		return err
	}
	return c.without(ctx, s, c.account(c.new), rules, func(r myRule) bool { return r.passes(c.new) })
}

// myStep logs in as the administrator, finds the primary and runs f.
func myStep(ctx context.Context, a Attempt, name string, f func(*myCall, *myGroup) error) error {
	c, err := beginMariaDB(a, name)
	if err != nil {
		return err
	}
	g := c.connect(ctx, c.step, adminOf(a.Admin), c.session(), false)
	defer g.close()
	if g.err != nil {
		return g.err
	}
	return f(c, g)
}

// lock locks the accounts of the attempt.
func (c *myCall) lock(ctx context.Context, s *mySession) error {
	locks := []myAccount{c.account(c.new)}
	if c.old.username != "" && c.old.username != c.new.username {
		locks = append(locks, c.account(c.old))
	}
	slices.SortFunc(locks, func(a, b myAccount) int { return strings.Compare(a.user, b.user) })
	for _, account := range locks {
		if err := s.lock(ctx, account); err != nil {
			return err
		}
	}
	return nil
}

func (c *myCall) account(l login) myAccount { return myAccount{l.username, c.userHost} }

// without removes the rules for which a condition holds. It changes nothing if there are none.
func (c *myCall) without(ctx context.Context, s *mySession, a myAccount, rules []myRule, which func(myRule) bool) error {
	if !slices.ContainsFunc(rules, which) {
		return nil
	}
	return s.set(ctx, a, slices.DeleteFunc(slices.Clone(rules), which))
}

// admits says whether an account with these rules accepts a login.
func admits(rules []myRule, l login) bool {
	return l.given() && slices.ContainsFunc(rules, func(r myRule) bool { return r.passes(l) })
}
