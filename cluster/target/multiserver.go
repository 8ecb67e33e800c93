package target

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// This file has the code that the MariaDB and Redis targets share. Both manage accounts that can
// have two passwords at once, on several servers.

// loginTimeout limits the login at one of several servers, so that a hung server leaves time for
// the others.
const loginTimeout = 5 * time.Second

// VisitAll calls visit concurrently for all addresses, and returns their errors. Each visit is
// limited to loginTimeout, and to half of the time that ctx has left. The context of a visit that
// returned in time stays valid until ctx is done.
func (s Step) VisitAll(ctx context.Context, all []Address, visit func(ctx context.Context, i int) error) []error {
	timeout := loginTimeout
	if end, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(end)/2)
	}
	errs := make([]error, len(all))
	var visits sync.WaitGroup
	for i, a := range all {
		visits.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			timer := time.AfterFunc(timeout, cancel)
			if errs[i] = visit(ctx, i); !timer.Stop() {
				errs[i] = s.Transient(nil, "%s does not respond in time", a)
			}
		})
	}
	visits.Wait()
	return errs
}

// IsPermanent reports whether err is marked with ErrPermanent.
func IsPermanent(err error) bool { return errors.Is(err, ErrPermanent) }

// Annotate adds the sentinel error mark, which may be nil, and the message suffix text to an
// *Error. It returns nil if err is nil.
func Annotate(err, mark error, text string) error {
	if e, ok := errors.AsType[*Error](err); ok {
		return &Error{Kind: e.Kind, Step: e.Step, Message: e.Message + text, Err: errors.Join(e.Err, mark)}
	}
	return err
}

// WrongPassword returns the permanent error for a server that does not have the password of l.
func (c *PasswordCall) WrongPassword(l Login, at Address) error {
	marks := errors.Join(ErrPermanent, ErrRefused)
	if !l.Password.Equal(c.Old.Password) {
		return c.Transient(marks, "the new value is not the password of %s at %s, so the old one stays", l.Username, at)
	}
	return c.Transient(marks, "the current value of the secret is not the password of %s at %s: "+
		"store the right one with `hizo secret put`, or set a new one with `hizo rotation run --reset`", l.Username, at)
}

// MustVerifyOld reports whether the old value has to be valid before anything is changed.
func (c *PasswordCall) MustVerifyOld() bool { return c.Old.IsSet() && !c.Attempt.Reset }

// NextAccount returns the name of the account that the next value is for. It returns an error for
// the administrator's account, unless the admin secret itself is being rotated.
func (c *PasswordCall) NextAccount() (string, error) {
	v, err := c.NextValue()
	name := c.LoginOf(v).Username
	for _, field := range v {
		field.Wipe()
	}
	admin, own := AdminLogin(c.Attempt.Admin).Username, c.Attempt.Config[OptionAdmin] == c.Attempt.Vault+"/"+
		c.Attempt.Path
	if !own && (admin == name || admin == c.Old.Username || slices.Contains(c.Accounts, admin)) {
		return "", c.Permanent("%s is the administrator's account, and the secret in option admin would keep its old password: rotate that secret instead", admin)
	}
	return name, err
}
