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

// loginTimeout limits the time to log in to each server, so that one hung server cannot use up the
// whole deadline.
const loginTimeout = 5 * time.Second

// VisitAll calls `visit` concurrently for each address, and returns the errors in the same order.
// Each call times out after loginTimeout, or after half of the time left in ctx if that is shorter.
// A connection that a call opens in time stays usable until ctx is done.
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
			if errs[i] = Recover(s.Kind, func() error { return visit(ctx, i) }); !timer.Stop() {
				errs[i] = s.Transient(nil, "%s does not respond in time", a)
			}
		})
	}
	visits.Wait()
	return errs
}

// Recover calls f, and converts a panic into a transient error. Every goroutine that runs a
// database driver must use it, because a server's response can make a driver panic. An unrecovered
// panic would crash the leader, and then the next leader when it repeats the call.
func Recover(kind string, f func() error) (err error) {
	defer func() {
		if recover() != nil { // do not report the value, which may contain a secret
			err = &Error{Kind: kind, Step: "call", Message: "the target's code failed; this is a bug"}
		}
	}()
	return f()
}

// IsPermanent reports whether err is marked with ErrPermanent.
func IsPermanent(err error) bool { return errors.Is(err, ErrPermanent) }

// Annotate returns a copy of err, which should be an *Error, with `text` appended to the message.
// The copy also wraps `mark`, an optional sentinel error. Annotate returns nil if err is nil.
func Annotate(err, mark error, text string) error {
	if e, ok := errors.AsType[*Error](err); ok {
		return &Error{Kind: e.Kind, Step: e.Step, Message: e.Message + text, Err: errors.Join(e.Err, mark)}
	}
	return err
}

// WrongPassword returns the permanent error to report when the given login does not match the
// account's password on the server.
func (c *PasswordCall) WrongPassword(l Login, at Address) error {
	marks := errors.Join(ErrPermanent, ErrRejected)
	if !l.Password.Equal(c.Old.Password) {
		return c.Transient(marks, "the new value is not the password of %s at %s, so the old one stays", l.Username, at)
	}
	return c.Transient(marks, "the current value of the secret is not the password of %s at %s: "+
		"store the right one with `hizo secret put`, or set a new one with `hizo rotation run --reset`", l.Username, at)
}

// MustVerifyOld reports whether the old credentials must be verified before anything is changed.
// That is the case if old credentials exist and the user did not run `hizo rotation run --reset`.
func (c *PasswordCall) MustVerifyOld() bool { return c.Old.IsSet() && !c.Attempt.Reset }

// NextAccount returns the name of the account that gets the new password. It returns an error if
// the rotation would affect the administrator's account. As an exception, that is allowed if the
// secret being rotated is the administrator's own.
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
