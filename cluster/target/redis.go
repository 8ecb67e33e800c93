package target

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
)

// redisTarget changes the password of a Redis ACL user, who can have both passwords until the old one is retired. Redis gets
// and stores passwords as SHA-256 hashes. So no log holds a password; but this hash is fast to try, so passwords have to be
// random.
//
// Adding one password and removing another may be repeated or arrive late, and undo nothing. Apply also checks that the old
// password is valid. So a call that arrives after another rotation does not bring back a retired password.
type redisTarget struct{}

// NewRedis makes the target of kind "redis".
func NewRedis() Target { return redisTarget{} }

// redisCall is one call.
type redisCall struct {
	passwordCall
	redisOptions
}

func readRedis(config map[string]string) (*redisCall, error) {
	o := read(config)
	c := &redisCall{passwordCall: o.password(), redisOptions: o.redis()}
	if strings.ContainsAny(c.username, " \t\r\n\x00") {
		o.fail("option username: Redis allows no blanks")
	}
	return c, o.done()
}

func (redisTarget) Check(config map[string]string) error {
	_, err := readRedis(config)
	return err
}

func beginRedis(a Attempt, name string) (*redisCall, error) {
	c, err := readRedis(a.Config)
	if err = c.begin("redis", name, a, err); err == nil && !adminOf(a.Admin).given() {
		err = c.permanent("in Redis only an administrator changes passwords: set option admin to a secret with the fields username and password")
	}
	return c, err
}

func (redisTarget) Stage(ctx context.Context, a Attempt) (Value, error) {
	c, err := beginRedis(a, "stage")
	if err != nil {
		return nil, err
	}
	name, err := c.nextAccount()
	if err != nil {
		return nil, err
	}
	err = c.atAll(ctx, name, func(_ *redisCall, g *redisGroup) error {
		if !c.mustProve() {
			return nil
		}
		return c.prove(ctx, g, c.old)
	})
	if err != nil {
		return nil, err
	}
	return c.stage()
}

func (redisTarget) Apply(ctx context.Context, a Attempt) error {
	return redisStep(ctx, a, "apply", func(c *redisCall, g *redisGroup) error {
		for _, s := range g.servers {
			if s.primary && c.mustProve() && !s.account.admits(c.old) && !s.account.admits(c.new) {
				return c.notThePassword(c.old, s.addr)
			}
		}
		return g.each(func(s *redisServer) error { return c.add(ctx, s, c.new) })
	})
}

func (redisTarget) Verify(ctx context.Context, a Attempt) error {
	return redisStep(ctx, a, "verify", func(c *redisCall, g *redisGroup) error { return c.prove(ctx, g, c.new) })
}

func (redisTarget) Retire(ctx context.Context, a Attempt) error {
	return redisStep(ctx, a, "retire", func(c *redisCall, g *redisGroup) error {
		for _, s := range g.servers {
			if !s.account.admits(c.new) {
				return c.notThePassword(c.new, s.addr)
			}
		}
		return g.each(func(s *redisServer) error { return c.remove(ctx, s, c.old) })
	})
}

// Fence ends the attempt's connections and removes the new password, unless the old one is not valid: then nobody could log in.
func (redisTarget) Fence(ctx context.Context, a Attempt) error {
	c, err := beginRedis(a, "fence")
	if err != nil {
		return err
	}
	g := c.connect(ctx, c.step, a.Admin)
	defer g.close()
	err = g.each(func(s *redisServer) error {
		err := c.fence(ctx, s)
		// What made Apply fail, such as a missing right, fails here too. It does not matter if the new password is not valid.
		if errors.Is(err, ErrPermanent) && refused(c.login(ctx, s, c.new)) {
			return nil
		}
		return err
	})
	// Only a server that is down is waited for. Apply changes nothing while there is a server that it may not ask.
	return cmp.Or(err, cmp.Or(slices.DeleteFunc(g.errs, isPermanent)...))
}

func (c *redisCall) fence(ctx context.Context, s *redisServer) error {
	if err := s.kill(ctx, c.session()); err != nil || !c.new.given() {
		return err
	}
	if err := s.read(ctx, c.new.username); err != nil || !s.account.admits(c.old) {
		return err
	}
	return c.remove(ctx, s, c.new)
}

func redisStep(ctx context.Context, a Attempt, name string, f func(*redisCall, *redisGroup) error) error {
	c, err := beginRedis(a, name)
	if err != nil {
		return err
	}
	return c.atAll(ctx, c.new.username, f)
}

// atAll logs in as the administrator at all servers, reads an account there, and calls f. If a server is missing, it changes nothing.
func (c *redisCall) atAll(ctx context.Context, account string, f func(*redisCall, *redisGroup) error) error {
	g := c.connect(ctx, c.step, c.a.Admin)
	defer g.close()
	if err := cmp.Or(g.errs...); err != nil {
		return err
	}
	for _, s := range g.servers {
		if _, err := s.do(ctx, "connections", "CLIENT", "SETNAME", c.session()); err != nil {
			return err
		}
		if err := s.read(ctx, account); err != nil {
			return err
		}
	}
	if err := f(c, g); err != nil {
		return err
	}
	return c.store(ctx, g)
}

// read sets s.account.
func (s *redisServer) read(ctx context.Context, name string) (err error) {
	if s.account, err = s.user(ctx, name); err == nil && s.account == nil {
		return s.permanent("there is no user %s at %s: make it with ACL SETUSER at each server", name, s.addr)
	}
	return err
}

// prove logs in at all servers. A replica that lacks the password of its primary gets it: the replica is new, or has lost the password.
func (c *redisCall) prove(ctx context.Context, g *redisGroup, l login) error {
	for _, primaries := range []bool{true, false} {
		for _, s := range g.servers {
			if s.primary != primaries {
				continue
			}
			if !s.primary && !s.account.admits(l) && !slices.Contains(s.account.flags, "nopass") {
				if err := c.add(ctx, s, l); err != nil {
					return err
				}
			}
			if err := c.logsIn(ctx, s, l); err != nil {
				return err
			}
		}
	}
	return nil
}

// logsIn tells a wrong password from the other reasons for which Redis answers WRONGPASS, or accepts any password.
func (c *redisCall) logsIn(ctx context.Context, s *redisServer, l login) error {
	switch {
	case slices.Contains(s.account.flags, "off"):
		return c.permanent("the user %s is switched off at %s: ACL SETUSER with the rule on switches it on", l.username, s.addr)
	case slices.Contains(s.account.flags, "nopass"):
		return c.permanent("the user %s needs no password at %s (nopass): give it the current value with ACL SETUSER", l.username, s.addr)
	}
	err := c.login(ctx, s, l)
	if refused(err) {
		return c.notThePassword(l, s.addr)
	}
	return err
}

func (c *redisCall) login(ctx context.Context, s *redisServer, l login) error {
	session, err := redisConnect(ctx, c.step, s.addr, l)
	if err == nil {
		session.close()
	}
	return err
}

// add and remove save even if there was nothing to change: an earlier call may have ended between its change and the saving.
func (c *redisCall) add(ctx context.Context, s *redisServer, l login) error {
	if !s.account.admits(l) {
		if _, err := s.do(ctx, l.username, "ACL", "SETUSER", l.username, "#"+redisHash(l.password)); err != nil {
			return err
		}
	}
	return s.save(ctx, c.save)
}

func (c *redisCall) remove(ctx context.Context, s *redisServer, l login) error {
	if s.account.admits(l) {
		// Two addresses may lead to one server, and removing a password that is gone is an error. The two rules take effect together.
		hash := redisHash(l.password)
		if _, err := s.do(ctx, l.username, "ACL", "SETUSER", l.username, "#"+hash, "!"+hash); err != nil {
			return err
		}
	}
	return s.save(ctx, c.save)
}
