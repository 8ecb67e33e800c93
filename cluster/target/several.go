package target

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// This file has what MariaDB and Redis share: accounts with two passwords, at several servers.

// loginPatience is how long one of several servers may take for a login. A server that hangs must leave time for the others.
const loginPatience = 5 * time.Second

// visitAll calls visit for all addresses at once, and returns their errors. A visit has loginPatience, and at most half of the time that ctx
// has left. Its context stays valid after it has returned, until ctx ends.
func (s step) visitAll(ctx context.Context, all []address, visit func(ctx context.Context, i int) error) []error {
	patience := loginPatience
	if end, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(end)/2)
	}
	errs := make([]error, len(all))
	var visits sync.WaitGroup
	for i, a := range all {
		visits.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			timer := time.AfterFunc(patience, cancel)
			if errs[i] = visit(ctx, i); !timer.Stop() {
				errs[i] = s.passing(nil, "%s does not answer in time", a)
			}
		})
	}
	visits.Wait()
	return errs
}

func isPermanent(err error) bool { return errors.Is(err, ErrPermanent) }

// amended adds a mark, which may be nil, and a text to an error. It returns nil for nil.
func amended(err, mark error, text string) error {
	if e, ok := errors.AsType[*Error](err); ok {
		return &Error{Kind: e.Kind, Step: e.Step, Message: e.Message + text, Err: errors.Join(e.Err, mark)}
	}
	return err
}

// notThePassword says that a server does not have the password of a login.
func (c *passwordCall) notThePassword(l login, at address) error {
	marks := errors.Join(ErrPermanent, ErrRefused)
	if !l.password.Equal(c.old.password) {
		return c.passing(marks, "the new value is not the password of %s at %s, so the old one stays", l.username, at)
	}
	return c.passing(marks, "the current value of the secret is not the password of %s at %s: "+
		"store the right one with `hizo secret put`, or set a new one with `hizo rotation run --reset`", l.username, at)
}

// mustProve reports whether the old value has to be valid before anything is changed.
func (c *passwordCall) mustProve() bool { return c.old.given() && !c.a.Reset }

// nextAccount returns the name of the account that the next value is for. Only its own secret may rotate the administrator.
func (c *passwordCall) nextAccount() (string, error) {
	v, err := c.stage()
	name := c.of(v).username
	for _, field := range v {
		field.Wipe()
	}
	admin, own := adminOf(c.a.Admin).username, c.a.Config[OptionAdmin] == c.a.Vault+"/"+c.a.Path
	if !own && (admin == name || admin == c.old.username || slices.Contains(c.turns, admin)) {
		return "", c.permanent("%s is the administrator's account, and the secret in option admin would keep its old password: rotate that secret instead", admin)
	}
	return name, err
}
