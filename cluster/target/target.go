// Package target defines how accounts change at servers outside the cluster. A Target rotates the
// credential of an existing account. Users creates and drops accounts for leases. Each kind of
// server has a subpackage, and this package has the steps that they share.
//
// Targets keep no state between calls, so the next leader can resume where the last one stopped.
// DESIGN.md explains the design, and how to add a target.
package target

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

// Value is one version of a secret: its fields by name.
type Value = map[string]secret.Bytes

// Attempt is one attempt to rotate one secret. Its New value never changes once it is staged. So a
// repeated call, or a late call from a paused leader, can only set the same value again.
type Attempt struct {
	ID          [16]byte // attempt ID; later attempts have larger IDs
	Cluster     [16]byte // id of the cluster
	Vault, Path string
	Config      map[string]string // the rotation's options, which contain no secrets
	Admin       Value             // the administrator's credentials; nil if the account changes its own password
	Old         Value             // the secret's current version; nil if there is none yet
	New         Value             // the staged version; nil in Stage
	Reset       bool              // the user asked to skip verifying Old
}

// Target changes the value of a secret at the server that checks it. Each call must return when its
// context is done, and must be idempotent: the leader repeats it after a crash, an error or a
// timeout.
type Target interface {
	// Check validates the options before a rotation is stored. The error is shown to the user.
	Check(config map[string]string) error
	// Stage verifies that the server accepts the old value, unless Reset is set, and generates the
	// next value. It changes nothing that a job uses. If the server generates values, Stage
	// requests one, after revoking any values from earlier calls whose responses were lost.
	Stage(ctx context.Context, a Attempt) (Value, error)
	// Apply sets the new value at the server, in addition to the old one if the server can hold
	// both.
	Apply(ctx context.Context, a Attempt) error
	// Verify logs in with the new value at every configured or discovered server.
	Verify(ctx context.Context, a Attempt) error
	// Retire revokes the old value at the server.
	Retire(ctx context.Context, a Attempt) error
	// Fence aborts the attempt: it terminates everything that is still running for the attempt, and
	// rolls back its changes. Another attempt may begin afterwards.
	Fence(ctx context.Context, a Attempt) error
}

// SingleValued is a Target whose accounts can, depending on the options, hold only one value at a
// time. Logins then fail from Apply until the new version becomes current, so the leader gives up
// early if Verify fails.
type SingleValued interface {
	HoldsOneValue(config map[string]string) bool
}

// Prober is a Target that can check whether its servers are up without using any secret. The leader
// can thus poll often without writing audit records.
type Prober interface {
	// CountReachable returns how many of the servers that Fence needs are accepting logins. It must
	// return when ctx is done.
	CountReachable(ctx context.Context, config map[string]string) int
}

// Completer is a Target whose default options are stored with the rotation when it is set.
type Completer interface {
	// Complete returns the options to store for a rotation that is being set. present is the
	// current value, or nil.
	Complete(config map[string]string, present Value) (map[string]string, error)
}

// User is an account that exists as long as a lease does.
type User struct {
	Name     string // user name, derived from the lease ID
	Password secret.Bytes
	Expires  time.Time         // when the server disables the user, if it supports expiry
	Config   map[string]string // the options of the lease role
	Admin    Value             // the administrator's credentials
}

// Users creates and drops accounts. Each call is idempotent: creating an existing user sets its
// password again, and dropping a missing user succeeds.
type Users interface {
	Check(config map[string]string) error
	Create(ctx context.Context, u User) error
	Renew(ctx context.Context, u User) error // sets the new u.Expires at the server
	Drop(ctx context.Context, u User) error  // also terminates the user's sessions
}

// ErrPermanent marks errors that retries cannot fix, because an operator has to change something.
var ErrPermanent = errors.New("trying again does not help")

// ErrRefused marks a login that the server rejected because of a wrong password. It is not used for
// connection limits, host rules or missing privileges.
var ErrRefused = errors.New("the password is refused")

// ErrUnchanged marks an error from Apply if the target knows that this attempt has changed nothing
// on the server, and that no call still in flight can. The attempt then needs no Fence.
var ErrUnchanged = errors.New("nothing was changed")

// ErrPartial marks an error from Drop if the user was dropped or disabled on some servers, but not
// on all. Calls for other users are still worth trying.
var ErrPartial = errors.New("done at some servers only")

// Error describes a failed call. It is stored in the replicated state and shown to users. So
// Message contains neither a secret nor text from a server, which could echo a secret.
type Error struct {
	Kind    string // kind of target
	Step    string // "stage", "apply", "verify", "retire", "fence"; for users "create", "renew", "drop"
	Message string // what went wrong, and what to do
	Err     error  // any of ErrPermanent, ErrRefused and ErrUnchanged; a context error; or nil
}

func (e *Error) Error() string { return fmt.Sprintf("%s: %s: %s", e.Kind, e.Step, e.Message) }

func (e *Error) Unwrap() error { return e.Err }
