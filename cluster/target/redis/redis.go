// Package redis rotates the password of a Redis ACL user. The user has both the old and the new
// password until the old one is retired. Passwords are set and stored as SHA-256 hashes, so no log
// contains a password. SHA-256 is fast to brute-force, so passwords must be random.
//
// Adding and removing a password are idempotent, and are safe even if the request is delayed. Apply
// first checks that the old password is still valid, so a delayed Apply cannot restore a password
// that a later rotation has retired.
//
// NewUsers returns a target.Users that creates and drops accounts for leases.
package redis

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

// rotator implements target.Target.
type rotator struct{}

// New returns the target of kind "redis".
func New() target.Target { return rotator{} }

// call is the state of one rotation step.
type call struct {
	target.PasswordCall
	serverOptions
}

func readOptions(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	c := &call{PasswordCall: o.PasswordCall(), serverOptions: readServerOptions(o)}
	if strings.ContainsAny(c.InitialUsername, " \t\r\n\x00") {
		o.Fail("option username: Redis allows no blanks")
	}
	return c, o.Err()
}

func (rotator) Check(config map[string]string) error {
	_, err := readOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	return destinations(config)
}

func beginCall(a target.Attempt, name string) (*call, error) {
	c, err := readOptions(a.Config)
	if err = c.Begin("redis", name, a, err); err == nil && !target.AdminLogin(a.Admin).IsSet() {
		err = c.Permanent("in Redis only an administrator changes passwords: set option admin to a secret with the fields username and password")
	}
	return c, err
}

func (rotator) Stage(ctx context.Context, a target.Attempt) (target.Value, error) {
	c, err := beginCall(a, "stage")
	if err != nil {
		return nil, err
	}
	name, err := c.NextAccount()
	if err != nil {
		return nil, err
	}
	err = c.withAllServers(ctx, name, func(_ *call, g *group) error {
		if !c.MustVerifyOld() {
			return nil
		}
		return c.verifyLogin(ctx, g, c.Old)
	})
	if err != nil {
		return nil, err
	}
	return c.NextValue()
}

func (rotator) Apply(ctx context.Context, a target.Attempt) error {
	return runStep(ctx, a, "apply", func(c *call, g *group) error {
		for _, s := range g.servers {
			if s.primary && c.MustVerifyOld() && !s.account.admits(c.Old) && !s.account.admits(c.New) {
				return c.WrongPassword(c.Old, s.addr)
			}
		}
		return g.each(func(s *node) error { return c.add(ctx, s, c.New) })
	})
}

func (rotator) Verify(ctx context.Context, a target.Attempt) error {
	return runStep(ctx, a, "verify", func(c *call, g *group) error { return c.verifyLogin(ctx, g, c.New) })
}

func (rotator) Retire(ctx context.Context, a target.Attempt) error {
	return runStep(ctx, a, "retire", func(c *call, g *group) error {
		for _, s := range g.servers {
			if !s.account.admits(c.New) {
				return c.WrongPassword(c.New, s.addr)
			}
		}
		return g.each(func(s *node) error { return c.remove(ctx, s, c.Old) })
	})
}

// Fence rolls back the rotation: it kills the rotation's connections and removes the new password.
// If the old password is invalid, it keeps the new one to avoid locking the account out.
func (rotator) Fence(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "fence")
	if err != nil {
		return err
	}
	g := c.connect(ctx, c.Step, a.Admin)
	defer g.close()
	err = g.each(func(s *node) error {
		err := c.fence(ctx, s)
		// The rollback may have failed for the same permanent reason as Apply, such as a missing
		// privilege. If the server rejects the new password, Apply had no effect and there is
		// nothing to undo, so ignore the error.
		if errors.Is(err, target.ErrPermanent) && target.IsRejected(c.login(ctx, s, c.New)) {
			return nil
		}
		return err
	})
	// Return transient connection errors, so that Fence is retried for servers that are down.
	// Ignore permanent connection errors: Apply hit the same errors and changed nothing.
	return cmp.Or(err, cmp.Or(slices.DeleteFunc(g.errs, target.IsPermanent)...))
}

func (c *call) fence(ctx context.Context, s *node) error {
	if err := s.kill(ctx, c.SessionName()); err != nil || !c.New.IsSet() {
		return err
	}
	if err := s.read(ctx, c.New.Username); err != nil || !s.account.admits(c.Old) {
		return err
	}
	return c.remove(ctx, s, c.New)
}

func runStep(ctx context.Context, a target.Attempt, name string, f func(*call, *group) error) error {
	c, err := beginCall(a, name)
	if err != nil {
		return err
	}
	return c.withAllServers(ctx, c.New.Username, f)
}

// withAllServers logs in to every server as the administrator, reads the named account from each,
// and calls f. If any server is unreachable, it returns an error without calling f.
func (c *call) withAllServers(ctx context.Context, account string, f func(*call, *group) error) error {
	g := c.connect(ctx, c.Step, c.Attempt.Admin)
	defer g.close()
	if err := cmp.Or(g.errs...); err != nil {
		return err
	}
	for _, s := range g.servers {
		if _, err := s.do(ctx, "connections", "CLIENT", "SETNAME", c.SessionName()); err != nil {
			return err
		}
		if err := s.read(ctx, account); err != nil {
			return err
		}
	}
	if err := f(c, g); err != nil {
		return err
	}
	return c.storeAddresses(ctx, g)
}

// read loads the named account from the server into s.account.
func (s *node) read(ctx context.Context, name string) (err error) {
	if s.account, err = s.user(ctx, name); err == nil && s.account == nil {
		return s.Permanent("user %s not found at %s: create it with ACL SETUSER at each server", name, s.addr)
	}
	return err
}

// verifyLogin checks that the credentials work on every server. If a replica lacks the password
// (because the replica is new or has lost it), verifyLogin adds the password there first.
func (c *call) verifyLogin(ctx context.Context, g *group, l target.Login) error {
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
			if err := c.verifyLoginAt(ctx, s, l); err != nil {
				return err
			}
		}
	}
	return nil
}

// verifyLoginAt checks that the credentials work on one server. If the user is disabled or has the
// nopass flag, it returns an error without logging in. A login would not test the password in those
// cases: a disabled user always gets WRONGPASS, and a nopass user accepts any password.
func (c *call) verifyLoginAt(ctx context.Context, s *node, l target.Login) error {
	switch {
	case slices.Contains(s.account.flags, "off"):
		return c.Permanent("the user %s is switched off at %s: ACL SETUSER with the rule on switches it on",
			l.Username, s.addr)
	case slices.Contains(s.account.flags, "nopass"):
		return c.Permanent("the user %s needs no password at %s (nopass): give it the current value with ACL SETUSER",
			l.Username, s.addr)
	}
	err := c.login(ctx, s, l)
	if target.IsRejected(err) {
		return c.WrongPassword(l, s.addr)
	}
	return err
}

func (c *call) login(ctx context.Context, s *node, l target.Login) error {
	session, err := dialAndLogin(ctx, c.Step, s.addr, l)
	if err == nil {
		session.close()
	}
	return err
}

// add adds a password to an account, and then persists the server's ACL. It persists the ACL even
// if the account already had the password, because an earlier call may have been interrupted
// between the two steps.
func (c *call) add(ctx context.Context, s *node, l target.Login) error {
	if !s.account.admits(l) {
		if _, err := s.do(ctx, l.Username, "ACL", "SETUSER", l.Username, "#"+hashPassword(l.Password)); err != nil {
			return err
		}
	}
	return s.save(ctx, c.save)
}

func (c *call) remove(ctx context.Context, s *node, l target.Login) error {
	if s.account.admits(l) {
		// Redis returns an error when asked to remove a password that the user does not have. The
		// password may already be gone if two addresses lead to the same server. To make the
		// removal idempotent, add (#) and remove (!) the password in one atomic command.
		hash := hashPassword(l.Password)
		if _, err := s.do(ctx, l.Username, "ACL", "SETUSER", l.Username, "#"+hash, "!"+hash); err != nil {
			return err
		}
	}
	return s.save(ctx, c.save)
}
