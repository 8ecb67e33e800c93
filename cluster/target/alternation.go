package target

import (
	"context"
	"slices"
)

// PasswordServer is a server that stores one password per account. It has no conditional update
// (compare-and-swap) for passwords.
type PasswordServer interface {
	// VerifyLogin returns nil if the server accepts the credentials in v, and ErrRejected if they
	// are wrong. Any other error is inconclusive.
	VerifyLogin(ctx context.Context, v Value) error
	// Grant sets the password of the account that v names to the password in v.
	Grant(ctx context.Context, v Value) error
	// Revoke invalidates the password of the account in v.
	Revoke(ctx context.Context, v Value) error
}

// Alternation implements the rotation steps for two alternating accounts on a PasswordServer.
// Before each change, it logs in to confirm that the server's passwords are as expected. This keeps
// a delayed call from undoing a later rotation.
type Alternation struct {
	*PasswordCall
	Server PasswordServer
}

// CheckNotAdmin returns an error if the rotation would revoke the password of its own administrator
// account. There is one exception: the rotation may do so if the secret being rotated is the one
// that stores the administrator's credentials.
func (t Alternation) CheckNotAdmin() error {
	if t.Attempt.IsOwnAdmin() {
		return nil
	}
	name := AdminLogin(t.Attempt.Admin).Username
	same := t.Accounts != nil && name != "" && (name == t.Old.Username || slices.Contains(t.Accounts, name))
	if name == "" || name == t.Old.Username {
		for _, field := range t.Attempt.Admin {
			same = same || field.Len() > 0 && field.Equal(t.Old.Password)
		}
	}
	if same {
		return t.Permanent("this is the administrator's own account, and the secret %s would no longer log in: rotate that secret instead",
			t.Attempt.Config[OptionAdmin])
	}
	return nil
}

// VerifyOld checks that the server accepts the secret's current value. It skips the check if there
// is no current value, or if the user ran `hizo rotation run --reset`.
func (t Alternation) VerifyOld(ctx context.Context) error {
	if t.Attempt.Old == nil || t.Attempt.Reset {
		return nil
	}
	err := t.Server.VerifyLogin(ctx, t.Attempt.Old)
	if IsRejected(err) {
		return PermanentIfRejected(t.Transient(ErrRejected,
			"the server rejects the current value of the secret: store the right one with `hizo secret put`, or use `hizo rotation run --reset`"))
	}
	return err
}

// Apply sets the new password, provided that the server still accepts the old credentials.
func (t Alternation) Apply(ctx context.Context) error {
	if err := t.VerifyOld(ctx); err != nil {
		return err
	}
	return t.Server.Grant(ctx, t.Attempt.New)
}

// VerifyNew checks that the server accepts the new credentials. Retire calls it before revoking the
// old credentials.
func (t Alternation) VerifyNew(ctx context.Context) error {
	err := t.Server.VerifyLogin(ctx, t.Attempt.New)
	if IsRejected(err) {
		return t.Transient(ErrRejected, "the server no longer accepts the new value, so the old one is not revoked")
	}
	return err
}

// Retire revokes the old credentials, provided that the server accepts the new ones.
func (t Alternation) Retire(ctx context.Context) error {
	if valid, err := t.IsValid(ctx, t.Attempt.Old); !valid {
		return err
	}
	if err := t.VerifyNew(ctx); err != nil {
		return err
	}
	return t.revoke(ctx, t.Attempt.Old)
}

// Fence rolls back the rotation. If the server accepts the new credentials, Fence revokes them.
func (t Alternation) Fence(ctx context.Context) error {
	if valid, err := t.IsValid(ctx, t.Attempt.New); !valid {
		return err
	}
	return t.revoke(ctx, t.Attempt.New)
}

func (t Alternation) revoke(ctx context.Context, v Value) error {
	if err := t.Server.Revoke(ctx, v); err != nil {
		return err
	}
	return t.VerifyRevoked(ctx, v)
}

// VerifyRevoked returns an error if the server still accepts the credentials in v.
func (t Alternation) VerifyRevoked(ctx context.Context, v Value) error {
	valid, err := t.IsValid(ctx, v)
	if valid {
		return t.Transient(nil,
			"the server still accepts the value that should have been revoked: if that persists, revoke it manually")
	}
	return err
}

// IsValid reports whether the server accepts the credentials in v. It returns an error if the
// response is inconclusive.
func (t Alternation) IsValid(ctx context.Context, v Value) (bool, error) {
	if t.LoginOf(v).Password.Len() == 0 {
		return false, nil
	}
	err := t.Server.VerifyLogin(ctx, v)
	if IsRejected(err) {
		return false, nil
	}
	return err == nil, err
}

// TwoAccounts checks that the "accounts" option lists two different names, and returns them.
func (o *Options) TwoAccounts(names []string) []string {
	if len(names) != 2 || names[0] == names[1] || slices.Contains(names, "") {
		o.Fail("an account holds one password here, so two accounts alternate: accounts=train_a,train_b")
	}
	return names
}
