package target

import (
	"context"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"
)

func (redisTarget) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	c, err := beginRedis(a, "try")
	var name string
	if err == nil {
		name, err = c.nextAccount()
	}
	if !r.check(err, "the options name an account and an administrator") {
		return r
	}
	g := c.connect(ctx, c.step, a.Admin)
	defer g.close()
	for _, err := range g.errs {
		r.check(err, "all servers answer")
	}
	var first *redisServer
	for _, s := range g.servers {
		if !r.check(s.read(ctx, name), "the administrator logs in at %s, and finds the user %s", s.addr, name) {
			continue
		}
		if first == nil {
			first = s
		} else if !s.account.sameAs(first.account) {
			r.add(Warning, "%s has other passwords or rights at %s than at %s: compare ACL GETUSER", name, s.addr, first.addr)
		}
		switch {
		case !c.mustProve():
		case !s.primary && !s.account.admits(c.old):
			r.add(Warning, "the replica %s does not have the current value: the rotation adds it", s.addr)
		default:
			r.check(c.logsIn(ctx, s, c.old), "the current value logs in at %s", s.addr)
		}
		c.rehearseRights(ctx, &r, s)
		c.rehearseSaving(ctx, &r, s)
		rehearseRedisClients(ctx, &r, s, name)
	}
	if c.save == saveNone {
		r.add(Warning, "with save=none, a server that restarts loses the new password")
	}
	if !c.find {
		r.add(Unchecked, "whether there are more servers: servers=named changes only those in option host")
	}
	return r
}

func (c *redisCall) rehearseRights(ctx context.Context, r *Rehearsal, s *redisServer) {
	admin := adminOf(c.a.Admin).username
	commands := [][]any{{"acl", "setuser", admin}, {"client", "setname", "hizo"}, {"client", "kill", "id", 0}}
	switch c.save {
	case saveACLFile:
		commands = append(commands, []any{"acl", "save"})
	case saveConfig:
		commands = append(commands, []any{"config", "rewrite"})
	}
	for _, command := range commands {
		answer, err := redis.String(s.do(ctx, admin, "ACL", append([]any{"DRYRUN", admin}, command...)...))
		if err != nil {
			r.add(Unchecked, "whether the administrator may change users at %s: that takes Redis 7 and +acl|dryrun", s.addr)
			return
		}
		if answer != "OK" {
			r.add(Fails, "the administrator needs +%s|%s at %s", command[0], command[1], s.addr)
			return
		}
	}
	r.add(Passed, "the administrator may change users at %s", s.addr)
}

func (c *redisCall) rehearseSaving(ctx context.Context, r *Rehearsal, s *redisServer) {
	if c.save == saveNone {
		return
	}
	answer, err := s.do(ctx, "the configuration", "CONFIG", "GET", "aclfile")
	switch file := redisFields(answer)["aclfile"]; {
	case err == nil && file == "" && c.save == saveACLFile:
		r.add(Fails, "%s has no aclfile: give it one, or set option save to config or none", s.addr)
	case file != "" && c.save == saveConfig:
		r.add(Warning, "%s has an aclfile, which save=config does not write: a restart loses the new password", s.addr)
	default:
		r.add(Unchecked, "whether %s can write its users to disk (save=%s)", s.addr, c.save)
	}
}

// rehearseRedisClients looks for servers that log in with the account. They store its password, and follow no rotation.
func rehearseRedisClients(ctx context.Context, r *Rehearsal, s *redisServer, name string) {
	list, err := redis.String(s.do(ctx, "connections", "CLIENT", "LIST"))
	if err != nil {
		r.check(err, "the administrator may list connections")
	}
	for line := range strings.Lines(list) {
		if slices.Contains(strings.Fields(line), "user="+name) && (strings.Contains(line, " flags=S") || strings.Contains(line, " name=sentinel-")) {
			r.add(Warning, "a replica (masterauth) or a sentinel (auth-pass) logs in at %s as %s, and would keep the old password: give it a user of its own", s.addr, name)
			return
		}
	}
}
