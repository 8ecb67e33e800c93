package account

import (
	"context"
	"fmt"
	"sync"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// Passwords hashes and verifies user passwords. The hashes are stored encrypted.
type Passwords struct{ Hasher *auth.Hasher }

// StoredHash returns a user's password hash, or "" if the user does not exist, is disabled, or has
// no password. Verifying a password against "" takes as long as verifying it against a real hash,
// so timing does not reveal these cases.
func (p *Passwords) StoredHash(v gate.View, user string) (string, error) {
	u, ok := v.Store.User(user)
	if !ok || u.Disabled || len(u.Password) == 0 {
		return "", nil
	}
	if err := v.VerifyMAC(u, u.MAC, fsm.ObjUser(user)); err != nil {
		return "", err
	}
	hash, err := v.Keys.Open(keyring.Password, u.Generation, u.Password, passwordAAD(v, user))
	if err != nil {
		return "", fmt.Errorf("open the password hash: %w", err)
	}
	return string(hash), nil
}

func passwordAAD(v gate.View, user string) []byte {
	return aad.Tuple("hizo/password/v1", v.Cluster.ID[:], []byte(user))
}

// NewPassword is a password that a request sets.
type NewPassword struct {
	// returns the hash, or "" for an empty password; cached so that retries do not hash again
	hash func() (string, error)
}

// Prepare returns a NewPassword whose hash is computed on first use. If the password is empty,
// NewPassword.Apply removes the user's stored password.
func (p *Passwords) Prepare(ctx context.Context, password []byte) *NewPassword {
	return &NewPassword{hash: sync.OnceValues(func() (string, error) {
		if len(password) == 0 {
			return "", nil
		}
		return p.Hasher.Hash(ctx, password)
	})}
}

// Apply stores the encrypted hash in u, and updates the MAC of u.
func (n *NewPassword) Apply(v gate.View, u *fsm.User) error {
	hash, err := n.hash()
	if err != nil {
		return err
	}
	u.Password, u.Generation = nil, 0
	if hash != "" {
		u.Generation = v.Generation(keyring.Password)
		if u.Password, err = v.Keys.Seal(keyring.Password, u.Generation, []byte(hash),
			passwordAAD(v, u.Name)); err != nil {
			return err
		}
	}
	u.MAC, err = v.MAC(*u)
	return err
}
