// Package target defines how accounts change at servers outside the cluster. A Target rotates the
// credential of an existing account. Users creates and drops accounts for leases. Each kind of
// server has a subpackage, and this package has the steps that they share.
//
// A target keeps nothing between two calls. So the next leader goes on where the last one stopped.
// DESIGN.md says how to add a target, and why the targets are as they are.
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
// call that is repeated, or that arrives late from a leader that had been stopped, sets only what
// is there already.
type Attempt struct {
	ID          [16]byte // later attempts have larger ids
	Cluster     [16]byte // id of the cluster
	Vault, Path string
	Config      map[string]string // the options that people gave with the rotation; they hold no secrets
	Admin       Value             // login of the administrator; nil: the account changes its own password
	Old         Value             // the current version; nil: there is none yet
	New         Value             // the staged version; nil in Stage
	Reset       bool              // a person has said that Old need not log in
}

// Target changes the value of a secret together with the server that checks it. Each call ends when
// its context does, and may be repeated: the leader calls again after a crash, an error or a
// time-out.
type Target interface {
	// Check returns an error if the options are not valid. People get its text before a rotation is
	// stored.
	Check(config map[string]string) error
	// Stage proves that the old value logs in, unless Reset is set, and makes the next value. It
	// changes nothing that a job uses. Where the server makes the value, Stage asks for it, and
	// first ends values of earlier calls whose responses were lost.
	Stage(ctx context.Context, a Attempt) (Value, error)
	// Apply has the server accept the new value, beside the old one where the server can hold both.
	Apply(ctx context.Context, a Attempt) error
	// Verify logs in with the new value, at every server that is named or found.
	Verify(ctx context.Context, a Attempt) error
	// Retire has the server refuse the old value.
	Retire(ctx context.Context, a Attempt) error
	// Fence gives the attempt up: it ends everything that still runs for the attempt, and takes
	// back what the attempt did. Afterwards another attempt may begin.
	Fence(ctx context.Context, a Attempt) error
}

// Single is a Target whose accounts hold one value only with some options. Jobs are refused from
// Apply until the promotion then, so the leader gives up early if Verify fails.
type Single interface {
	HoldsOne(config map[string]string) bool
}

// Prober is a Target that can see without any value whether its servers are up. So the leader can
// look often, without audit records.
type Prober interface {
	// CountReachable returns how many of the servers that Fence needs are ready for a login. It
	// returns when ctx ends.
	CountReachable(ctx context.Context, config map[string]string) int
}

// Completer is a Target whose default options are stored with the rotation when it is set.
type Completer interface {
	// Complete returns the options to store for a rotation that is set now. present is the current
	// value, or nil.
	Complete(config map[string]string, present Value) (map[string]string, error)
}

// User is an account that exists as long as a lease does.
type User struct {
	Name     string // made from the lease's id
	Password secret.Bytes
	Expires  time.Time         // the server refuses the user from then on, if it can do that by itself
	Config   map[string]string // the options of the lease role
	Admin    Value             // login of the administrator
}

// Users makes and drops accounts. Each call may be repeated: creating a user that exists sets its
// password again, and dropping a user that does not exist is no error.
type Users interface {
	Check(config map[string]string) error
	Create(ctx context.Context, u User) error
	Renew(ctx context.Context, u User) error // tells the server the new u.Expires
	Drop(ctx context.Context, u User) error  // ends the user's sessions too
}

// ErrPermanent marks errors that a repeated call would meet again, because a person has to change
// something.
var ErrPermanent = errors.New("trying again does not help")

// ErrRefused marks a login at which the server said that the password is wrong. A limit, a host
// rule or a missing right is no such error.
var ErrRefused = errors.New("the password is refused")

// ErrUnchanged marks an error of Apply after which the target knows that no call of this attempt
// has changed anything, and that none can still do so. The attempt needs no Fence then.
var ErrUnchanged = errors.New("nothing was changed")

// ErrPartly marks an error of Drop after which the user is gone or shut out at some of several
// servers. Calls for other users are worth making.
var ErrPartly = errors.New("done at some servers only")

// Error says what went wrong in a call. It is stored in the state and shown to people. So Message
// holds neither a value nor the text of a server, which could repeat a value.
type Error struct {
	Kind    string // of the target
	Step    string // "stage", "apply", "verify", "retire", "fence"; for users "create", "renew", "drop"
	Message string // what went wrong, and what to do
	Err     error  // some of ErrPermanent, ErrRefused and ErrUnchanged, the error of a context, or nil
}

func (e *Error) Error() string { return fmt.Sprintf("%s: %s: %s", e.Kind, e.Step, e.Message) }

func (e *Error) Unwrap() error { return e.Err }
