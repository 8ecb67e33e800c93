package account

import (
	"slices"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/fsm"
)

// SetPasskeys returns the command that replaces a user's passkeys. The link argument is the hash of
// the one-time link to consume, or nil.
func SetPasskeys(a *gate.Attempt, user string, keys []fsm.Passkey, link []byte) (_ fsm.Body, err error) {
	p := fsm.Passkeys{User: user, Keys: keys}
	p.MAC, err = a.MAC(p)
	return &fsm.PasskeysSet{Passkeys: p, Link: link}, err
}

// RemovePasskey returns the command that removes the passkey selected by `match`. It also adds the
// passkey's ID to the call's audit record. If no passkey matches, it returns the `none` argument as
// its error.
func RemovePasskey(
	a *gate.Attempt, call *gate.Call, owner string, none error, match func(fsm.Passkey) bool,
) (fsm.Body, error) {
	a.DependOn(fsm.ObjPasskeys(owner))
	keys, err := a.Passkeys(owner)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(keys, match)
	if i < 0 {
		return nil, none
	}
	call.Detail = "passkey=" + passkey.ID(keys[i].Key)
	return SetPasskeys(a, owner, slices.DeleteFunc(keys, match), nil)
}
