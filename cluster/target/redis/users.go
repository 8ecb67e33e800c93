package redis

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

// users manages Redis ACL users for leases. The "rules" option sets their permissions (key
// patterns, channels and commands) in the syntax of ACL SETUSER. Redis cannot expire a user, so a
// user stays valid until Hizo drops it. Dropping a user closes its connections.
type users struct{}

// NewUsers returns the target.Users implementation that manages Redis ACL users for leases.
func NewUsers() target.Users { return users{} }

// userCall is the state of one call that creates, renews or drops the database user of a lease.
type userCall struct {
	target.UserCall
	serverOptions
	rules []string
}

func readUserOptions(config map[string]string) (*userCall, error) {
	o := target.ReadOptions(config)
	c := &userCall{serverOptions: readServerOptions(o), rules: strings.Fields(o.Template("rules"))}
	if len(c.rules) == 0 {
		o.Fail("option rules is missing: it says what the users may do, for example rules=~iris:* +@read")
	}
	reserved := []string{"on", "off", "nopass", "reset", "resetpass", "sanitize-payload", "skip-sanitize-payload"}
	for _, r := range c.rules {
		if strings.ContainsAny(r[:1], "><#!") || slices.Contains(reserved, strings.ToLower(r)) {
			o.Fail("option rules: a rule cannot switch a user on or off, or change the password: Hizo does both")
		}
		if strings.Contains(r, "{{expires}}") {
			o.Fail("option rules: Redis has no use for {{expires}}")
		}
	}
	return c, o.Err()
}

func (users) Check(config map[string]string) error {
	_, err := readUserOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (users) Destinations(config map[string]string) []string {
	return destinations(config)
}

func beginUserCall(ctx context.Context, u target.User, name string) (*userCall, *group, error) {
	c, err := readUserOptions(u.Config)
	if err := c.Begin("redis", name, u, err); err != nil {
		return nil, nil, err
	}
	c.skipsSlow, c.needsPrimary = true, name != "drop" && name != "renew"
	if name == "drop" {
		// Revoke access at once. Drop repeats this after it has stopped any delayed Create.
		c.afterLogin = func(ctx context.Context, s *node) error {
			_, err := s.do(ctx, u.Name, "ACL", "DELUSER", u.Name)
			return err
		}
	}
	return c, c.connect(ctx, c.Step, u.Admin), nil
}

// change runs one ACL command for the lease's user, and then persists the server's ACL.
func (c *userCall) change(ctx context.Context, s *node, args ...any) error {
	// Kill any connection with this session name that a former Raft leader left behind. This must
	// happen before SETNAME gives the current connection the same name.
	if err := s.kill(ctx, c.SessionName()); err != nil {
		return err
	}
	if _, err := s.do(ctx, "connections", "CLIENT", "SETNAME", c.SessionName()); err != nil {
		return err
	}
	if _, err := s.do(ctx, c.User.Name, "ACL", args...); err != nil {
		return err
	}
	return s.save(ctx, c.save)
}

// Create creates the user at all reachable servers, so jobs still get leases while a replica or a
// former primary is down.
func (users) Create(ctx context.Context, u target.User) error {
	c, g, err := beginUserCall(ctx, u, "create")
	if err != nil {
		return err
	}
	defer g.close()
	for _, err := range g.errs {
		if target.IsPermanent(err) || target.IsRejected(err) || target.IsBlocked(err) || !g.hasPrimary() {
			return err
		}
	}
	if err := c.storeAddresses(ctx, g); err != nil { // store the addresses first, so that Drop finds every server that may have the user
		return err
	}
	args := []any{"SETUSER", u.Name, "reset", "on", "#" + hashPassword(u.Password)}
	for _, r := range c.rules {
		args = append(args, target.FillTemplate(r, u.Name, ""))
	}
	return g.each(func(s *node) error { return c.change(ctx, s, args...) })
}

// Renew only checks that the user still exists on a server. Redis users have no expiry to extend.
func (users) Renew(ctx context.Context, u target.User) error {
	return target.RetrySkipped(ctx, func(ctx context.Context) error { return findUser(ctx, u) })
}

func findUser(ctx context.Context, u target.User) error {
	c, g, err := beginUserCall(ctx, u, "renew")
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
	return cmp.Or(cmp.Or(g.errs...), c.Permanent("user %s not found at any of the servers", u.Name))
}

// Drop drops the user on all reachable servers. It returns an error if any server is unreachable.
func (users) Drop(ctx context.Context, u target.User) error {
	return target.RetrySkipped(ctx, func(ctx context.Context) error { return dropEverywhere(ctx, u) })
}

func dropEverywhere(ctx context.Context, u target.User) error {
	c, g, err := beginUserCall(ctx, u, "drop")
	if err != nil {
		return err
	}
	defer g.close()
	var mark error
	err = g.each(func(s *node) error {
		err := c.change(ctx, s, "DELUSER", u.Name)
		if err == nil {
			mark = target.ErrPartial
		}
		return err
	})
	return target.Annotate(cmp.Or(cmp.Or(g.errs...), err), mark, "")
}
