package target

import (
	"context"
	"slices"
)

// turnServer is a server whose accounts hold one password each, and which can't make a change depend on a condition.
type turnServer interface {
	// prove returns nil if the value logs in, and ErrRefused if it is wrong. Any other error says nothing about the value.
	prove(ctx context.Context, v Value) error
	// grant gives the value's account the value's password.
	grant(ctx context.Context, v Value) error
	// revoke leaves the value's account without a password that anybody knows.
	revoke(ctx context.Context, v Value) error
}

// inTurn has the steps for two accounts that take turns at a turnServer. Each change follows a login which shows that the server is still
// where this attempt left it. So a call that begins after a later rotation changes nothing.
type inTurn struct {
	*passwordCall
	server turnServer
}

// spareAdministrator refuses to end the administrator's password, unless this is the administrator's own secret.
func (t inTurn) spareAdministrator() error {
	where := t.a.Config[OptionAdmin]
	if where == t.a.Vault+"/"+t.a.Path {
		return nil
	}
	name := adminOf(t.a.Admin).username
	same := t.turns != nil && name != "" && (name == t.old.username || slices.Contains(t.turns, name))
	if name == "" || name == t.old.username {
		for _, field := range t.a.Admin {
			same = same || field.Len() > 0 && field.Equal(t.old.password)
		}
	}
	if same {
		return t.permanent("this is the administrator's own account, and the secret %s would no longer log in: rotate that secret instead", where)
	}
	return nil
}

// proveOld proves the current value, if there is one that has to log in.
func (t inTurn) proveOld(ctx context.Context) error {
	if t.a.Old == nil || t.a.Reset {
		return nil
	}
	err := t.server.prove(ctx, t.a.Old)
	if refused(err) {
		return final(t.passing(ErrRefused,
			"the server refuses the current value of the secret: store the right one with `hizo secret put`, or use `hizo rotation run --reset`"))
	}
	return err
}

func (t inTurn) apply(ctx context.Context) error {
	if err := t.proveOld(ctx); err != nil {
		return err
	}
	return t.server.grant(ctx, t.a.New)
}

// proveNew keeps Retire from ending the only value that logs in.
func (t inTurn) proveNew(ctx context.Context) error {
	err := t.server.prove(ctx, t.a.New)
	if refused(err) {
		return t.passing(ErrRefused, "the server no longer accepts the new value, so the old one is not ended")
	}
	return err
}

func (t inTurn) retire(ctx context.Context) error {
	if valid, err := t.valid(ctx, t.a.Old); !valid {
		return err
	}
	if err := t.proveNew(ctx); err != nil {
		return err
	}
	return t.end(ctx, t.a.Old)
}

func (t inTurn) fence(ctx context.Context) error {
	if valid, err := t.valid(ctx, t.a.New); !valid {
		return err
	}
	return t.end(ctx, t.a.New)
}

func (t inTurn) end(ctx context.Context, v Value) error {
	if err := t.server.revoke(ctx, v); err != nil {
		return err
	}
	return t.proveEnded(ctx, v)
}

func (t inTurn) proveEnded(ctx context.Context, v Value) error {
	valid, err := t.valid(ctx, v)
	if valid {
		return t.passing(nil, "the server still accepts the value that should have ended: if that lasts, end it by hand")
	}
	return err
}

// valid reports whether a value logs in. It returns an error if the server does not say.
func (t inTurn) valid(ctx context.Context, v Value) (bool, error) {
	if t.of(v).password.Len() == 0 {
		return false, nil
	}
	err := t.server.prove(ctx, v)
	if refused(err) {
		return false, nil
	}
	return err == nil, err
}

// twoAccounts checks the value of option accounts.
func (o *options) twoAccounts(names []string) []string {
	if len(names) != 2 || names[0] == names[1] || slices.Contains(names, "") {
		o.fail("an account holds one password here, so two accounts take turns: accounts=train_a,train_b")
	}
	return names
}
