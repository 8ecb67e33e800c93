package redis

import (
	"context"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/cluster/target"
)

func (rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	c, err := beginCall(a, "dry-run")
	var name string
	if err == nil {
		name, err = c.NextAccount()
	}
	if !r.Check(err, "the options name an account and an administrator") {
		return r
	}
	g := c.connect(ctx, c.Step, a.Admin)
	defer g.close()
	for _, err := range g.errs {
		r.Check(err, "all servers are reachable")
	}
	var first *node
	for _, s := range g.servers {
		if !r.Check(s.read(ctx, name), "the administrator logs in at %s, and finds the user %s", s.addr, name) {
			continue
		}
		if first == nil {
			first = s
		} else if !s.account.sameAs(first.account) {
			r.Add(target.Warning, "%s has other passwords or permissions at %s than at %s: compare ACL GETUSER", name,
				s.addr, first.addr)
		}
		switch {
		case !c.MustVerifyOld():
		case !s.primary && !s.account.admits(c.Old):
			r.Add(target.Warning, "the replica %s does not have the current value: the rotation adds it", s.addr)
		default:
			r.Check(c.verifyLoginAt(ctx, s, c.Old), "the current value logs in at %s", s.addr)
		}
		c.checkPermissions(ctx, &r, s)
		c.checkPersistence(ctx, &r, s)
		checkClients(ctx, &r, s, name)
	}
	if c.save == saveNone {
		r.Add(target.Warning,
			"the new password is not saved: with save=none, a server that restarts loses it; set option save to aclfile")
	}
	if !c.find {
		r.Add(target.Unchecked, "whether there are more servers: servers=named changes only those in option host")
	}
	return r
}

func (c *call) checkPermissions(ctx context.Context, r *target.Report, s *node) {
	admin := target.AdminLogin(c.Attempt.Admin).Username
	commands := [][]any{{"acl", "setuser", admin}, {"client", "setname", "hizo"}, {"client", "kill", "id", 0}}
	switch c.save {
	case saveACLFile:
		commands = append(commands, []any{"acl", "save"})
	case saveConfig:
		commands = append(commands, []any{"config", "rewrite"})
	}
	for _, command := range commands {
		response, err := redis.String(s.do(ctx, admin, "ACL", append([]any{"DRYRUN", admin}, command...)...))
		if err != nil {
			r.Add(target.Unchecked,
				"whether the administrator may change users at %s: that takes Redis 7 and +acl|dryrun", s.addr)
			return
		}
		if response != "OK" {
			r.Add(target.Failed, "the administrator needs +%s|%s at %s", command[0], command[1], s.addr)
			return
		}
	}
	r.Add(target.Passed, "the administrator may change users at %s", s.addr)
}

func (c *call) checkPersistence(ctx context.Context, r *target.Report, s *node) {
	if c.save == saveNone {
		return
	}
	response, err := s.do(ctx, "the configuration", "CONFIG", "GET", "aclfile")
	switch file := replyFields(response)["aclfile"]; {
	case err == nil && file == "" && c.save == saveACLFile:
		r.Add(target.Failed, "%s has no aclfile: give it one, or set option save to config or none", s.addr)
	case file != "" && c.save == saveConfig:
		r.Add(target.Warning, "%s has an aclfile, which save=config does not write: a restart loses the new password",
			s.addr)
	default:
		r.Add(target.Unchecked, "whether %s can write its users to disk (save=%s)", s.addr, c.save)
	}
}

// checkClients warns about replicas and sentinels that log in with the account being rotated. They
// store the account's password, and would not pick up a new one.
func checkClients(ctx context.Context, r *target.Report, s *node, name string) {
	lines, err := s.clients(ctx, "user="+name, func(line string) bool {
		return strings.Contains(line, " flags=S") || strings.Contains(line, " name=sentinel-")
	})
	if err != nil {
		r.Check(err, "the administrator may list connections")
	} else if len(lines) > 0 {
		r.Add(target.Warning, "a replica (masterauth) or a sentinel (auth-pass) logs in at %s as %s, "+
			"and would keep the old password: give it a user of its own", s.addr, name)
	}
}
