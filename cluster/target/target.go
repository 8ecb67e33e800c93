// Package target defines the interfaces for changing accounts on external servers, such as
// databases. The Target interface rotates the credential of an existing account. The Users
// interface creates and drops accounts for leases. Each kind of server has a subpackage, and this
// package has the code that they share.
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

// Attempt describes one execution of a secret's rotation, from Stage to Retire or Fence. The New
// field never changes after the Stage step. So a repeated or delayed call, even from a former Raft
// leader, can only set the same value again.
type Attempt struct {
	ID          [16]byte // later attempts have larger IDs
	Cluster     [16]byte // ID of the Hizo cluster
	Vault, Path string
	Config      map[string]string // the rotation's options, which contain no secrets
	Admin       Value             // the administrator's credentials; nil if the account changes its own password
	Old         Value             // the secret's current version; nil if there is none yet
	New         Value             // the new version, which the Stage step returned; nil during that step
	// if true, do not check that the server accepts Old (`hizo rotation run --reset`)
	Reset bool
}

// IsOwnAdmin reports whether the secret being rotated is the one that option admin names.
func (a Attempt) IsOwnAdmin() bool { return a.Config[OptionAdmin] == a.Vault+"/"+a.Path }

// Target changes the value of a secret at the server that checks it. Each call must return when its
// context is done, and must be idempotent: the leader repeats it after a crash, an error or a
// timeout.
type Target interface {
	// Check validates the options before a rotation is stored. The error is shown to the user.
	Check(config map[string]string) error
	// Stage returns the next value of the secret, without changing anything that a job uses. It
	// first verifies that the server accepts the old value, unless a.Reset is set.
	//
	// If the server generates the values, Stage first revokes unused values from earlier calls, and
	// then requests a new value.
	Stage(ctx context.Context, a Attempt) (Value, error)
	// Apply sets the new value at the server, in addition to the old one if the server can hold
	// both.
	Apply(ctx context.Context, a Attempt) error
	// Verify logs in with the new value at every configured or discovered server.
	Verify(ctx context.Context, a Attempt) error
	// Retire revokes the old value at the server.
	Retire(ctx context.Context, a Attempt) error
	// Fence aborts the rotation: it terminates the rotation's running operations at the server and
	// rolls back its changes. A new rotation may begin afterwards.
	Fence(ctx context.Context, a Attempt) error
}

// SingleValued is implemented by a Target whose accounts may have only one password at a time,
// depending on the options. For such an account, Apply invalidates the old password, and jobs
// cannot log in until the secret's new version becomes current. To keep this outage short, the
// leader aborts the rotation early if Verify fails.
type SingleValued interface {
	HoldsOneValue(config map[string]string) bool
}

// Prober is implemented by a Target that can check whether its servers are up without using any
// secret. Because no secret is read, the leader can poll often without writing audit records.
type Prober interface {
	// CountReachable returns the number of servers that are accepting logins. It counts only the
	// servers that a rollback (Target.Fence) must reach. It must return when ctx is done.
	CountReachable(ctx context.Context, config map[string]string) int
}

// Completer is implemented by a Target that fills in default options when a rotation is configured.
// The defaults are stored with the rotation.
type Completer interface {
	// Complete returns the options to store for a rotation that is being configured. The `present`
	// argument is the secret's current value, or nil.
	Complete(config map[string]string, present Value) (map[string]string, error)
}

// User is a temporary account on an external server. It exists for the duration of one lease.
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
	Renew(ctx context.Context, u User) error // updates the user's expiry on the server to u.Expires
	Drop(ctx context.Context, u User) error  // also terminates the user's sessions
}

// ErrPermanent marks errors that retries cannot fix, because an operator has to change something.
var ErrPermanent = errors.New("trying again does not help")

// ErrRejected marks a login that the server rejected because of a wrong password. It is not used
// for connection limits, host rules or missing privileges.
var ErrRejected = errors.New("the password is rejected")

// ErrUnchanged marks an Apply error that is known to have left the server unchanged, with no
// request still in flight. The rotation then needs no rollback (Target.Fence).
var ErrUnchanged = errors.New("nothing was changed")

// ErrBusy marks an error that was caused by other clients of a working server, such as a connection
// limit or a lock. The call should be repeated.
var ErrBusy = errors.New("the server is busy")

// ErrPartial marks an error from Drop when the user was dropped or disabled on some servers, but
// not on all. It tells the caller that some servers are reachable, so dropping other users is still
// worth trying.
var ErrPartial = errors.New("done at some servers only")

// Error describes a failed call. The error is stored in the replicated state and shown to users, so
// Message must not contain secrets. Message must not quote the server either, because the server
// could echo a secret.
type Error struct {
	Kind string // kind of target
	// "stage", "apply", "verify", "retire" or "fence" for a rotation; "create", "renew" or "drop"
	// for a lease
	Step    string
	Message string // what went wrong, and what to do
	Err     error  // any of ErrPermanent, ErrRejected and ErrUnchanged; a context error; or nil
}

func (e *Error) Error() string { return fmt.Sprintf("%s: %s: %s", e.Kind, e.Step, e.Message) }

func (e *Error) Unwrap() error { return e.Err }
