package target

import (
	"cmp"
	"context"
	"slices"
	"strings"
)

// redisUsers makes Redis ACL users for leases. Option rules says what they may do: key patterns, channels and commands, as ACL
// SETUSER takes them. Redis cannot end a user by itself, so only the cluster ends a lease. Dropping a user ends its
// connections.
type redisUsers struct{}

// NewRedisUsers makes the users of kind "redis".
func NewRedisUsers() Users { return redisUsers{} }

// redisUserCall is one call.
type redisUserCall struct {
	userCall
	redisOptions
	rules []string
}

func readRedisUsers(config map[string]string) (*redisUserCall, error) {
	o := read(config)
	c := &redisUserCall{redisOptions: o.redis(), rules: strings.Fields(o.template("rules"))}
	if len(c.rules) == 0 {
		o.fail("option rules is missing: it says what the users may do, for example rules=~iris:* +@read")
	}
	reserved := []string{"on", "off", "nopass", "reset", "resetpass", "sanitize-payload", "skip-sanitize-payload"}
	for _, r := range c.rules {
		if strings.ContainsAny(r[:1], "><#!") || slices.Contains(reserved, strings.ToLower(r)) {
			o.fail("option rules: a rule cannot switch a user on or off, or change the password: Hizo does both")
		}
		if strings.Contains(r, "{{expires}}") {
			o.fail("option rules: Redis has no use for {{expires}}")
		}
	}
	return c, o.done()
}

func (redisUsers) Check(config map[string]string) error {
	_, err := readRedisUsers(config)
	return err
}

func beginRedisUsers(ctx context.Context, u User, name string) (*redisUserCall, *redisGroup, error) {
	c, err := readRedisUsers(u.Config)
	if err := c.begin("redis", name, u, err); err != nil {
		return nil, nil, err
	}
	return c, c.connect(ctx, c.step, u.Admin), nil
}

// change runs one ACL command about the user, and saves the users.
func (c *redisUserCall) change(ctx context.Context, s *redisServer, args ...any) error {
	// End the connection of a leader that was stopped, before this connection takes the name.
	if err := s.kill(ctx, c.session()); err != nil {
		return err
	}
	if _, err := s.do(ctx, "connections", "CLIENT", "SETNAME", c.session()); err != nil {
		return err
	}
	if _, err := s.do(ctx, c.u.Name, "ACL", args...); err != nil {
		return err
	}
	return s.save(ctx, c.save)
}

// Create makes the user at all servers that answer. Jobs get leases while a replica or a former primary is down.
func (redisUsers) Create(ctx context.Context, u User) error {
	c, g, err := beginRedisUsers(ctx, u, "create")
	if err != nil {
		return err
	}
	defer g.close()
	for _, err := range g.errs {
		if isPermanent(err) || refused(err) || !g.hasPrimary() {
			return err
		}
	}
	if err := c.store(ctx, g); err != nil { // first, so that Drop knows each server that may have the user
		return err
	}
	args := []any{"SETUSER", u.Name, "reset", "on", "#" + redisHash(u.Password)}
	for _, r := range c.rules {
		args = append(args, fill(r, u.Name, ""))
	}
	return g.each(func(s *redisServer) error { return c.change(ctx, s, args...) })
}

// Renew only checks that a server still has the user.
func (redisUsers) Renew(ctx context.Context, u User) error {
	c, g, err := beginRedisUsers(ctx, u, "renew")
	if err != nil {
		return err
	}
	defer g.close()
	for _, s := range g.servers {
		there, err := s.user(ctx, u.Name)
		if there != nil {
			return nil
		}
		g.errs = append(g.errs, err)
	}
	return cmp.Or(cmp.Or(g.errs...), c.permanent("there is no user %s at any of the servers", u.Name))
}

// Drop drops the user at all servers that answer. It fails as long as one does not.
func (redisUsers) Drop(ctx context.Context, u User) error {
	c, g, err := beginRedisUsers(ctx, u, "drop")
	if err != nil {
		return err
	}
	defer g.close()
	var mark error
	err = g.each(func(s *redisServer) error {
		err := c.change(ctx, s, "DELUSER", u.Name)
		if err == nil {
			mark = ErrPartly
		}
		return err
	})
	return amended(cmp.Or(cmp.Or(g.errs...), err), mark, "")
}
