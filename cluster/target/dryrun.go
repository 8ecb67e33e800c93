package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"
)

// DryRunner is a Target that can check its servers without changing anything.
type DryRunner interface {
	// DryRun checks the prerequisites of a rotation: addresses, privileges, limits and host rules.
	// a.New is nil. An unreachable server is reported as a finding.
	DryRun(ctx context.Context, a Attempt) Report
}

// UsersDryRunner is a Users whose server can roll back the creation of a user.
type UsersDryRunner interface {
	// DryRun creates and drops the user without committing anything. See DryRunUser for its errors.
	DryRun(ctx context.Context, u User) error
}

// SessionHolder is a Users whose privilege to end a user's sessions can be checked only if the user
// has one.
type SessionHolder interface {
	// HoldSession logs in as the user, if the server allows that from this node. The returned
	// function logs out, and waits until the session is gone. It returns an error if the session
	// was still open.
	HoldSession(ctx context.Context, u User) (release func(context.Context) error)
}

// DryRunUser checks that a user can be created and dropped. The user must not exist. If the server
// has no transactions for accounts, the user exists for a moment, so its password must be random.
// The error wraps ErrPermanent if the options or the administrator's privileges are at fault.
func DryRunUser(ctx context.Context, users Users, u User) error {
	if d, ok := users.(UsersDryRunner); ok {
		return d.DryRun(ctx, u)
	}
	// Drop first, so that no user is created that cannot be dropped.
	if err := users.Drop(ctx, u); err != nil {
		return err
	}
	created := users.Create(ctx, u)
	release := func(context.Context) error { return nil }
	if h, ok := users.(SessionHolder); ok && created == nil {
		release = h.HoldSession(ctx, u)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), loginTimeout)
	defer cancel()
	dropped := cmp.Or(users.Drop(ctx, u), release(ctx))
	if dropped != nil {
		// Try again without the session and the custom statements, which may be what failed.
		u.Config = maps.Clone(u.Config)
		delete(u.Config, "revocation")
		if users.Drop(ctx, u) != nil {
			return Annotate(cmp.Or(created, dropped), nil, "; drop the test user "+u.Name+" manually")
		}
	}
	return cmp.Or(created, dropped)
}

// Report is the result of a dry run.
type Report struct {
	Findings []Finding
	// Gap estimates how long logins would fail during a rotation. It is set only if the account has
	// one password at a time. A target's estimate covers changing and verifying the password, and
	// the leader adds the time for its Raft commits.
	Gap time.Duration
}

// Finding is the result of one check. Like the message of an Error, Text contains neither a secret
// nor text from a server.
type Finding struct {
	Result Result
	Text   string
}

// Result is the outcome of one check, and says how it would affect the next rotation.
type Result string

// Values of Result.
const (
	Passed  Result = "ok"
	Warning Result = "warning" // the rotation would finish, but could disrupt jobs
	Failed  Result = "fails"   // the rotation would not finish
	// Unchecked means that the check was skipped. It would have to change the server, or it needs a
	// privilege that the administrator lacks.
	Unchecked Result = "not checked"
)

// Add appends a finding.
func (r *Report) Add(result Result, format string, args ...any) {
	r.Findings = append(r.Findings, Finding{result, fmt.Sprintf(format, args...)})
}

// Check adds a finding: a failure if err is not nil, and otherwise a success with the formatted
// text. It reports whether the check passed.
func (r *Report) Check(err error, format string, args ...any) bool {
	switch known, ok := errors.AsType[*Error](err); {
	case err == nil:
		r.Add(Passed, format, args...)
	case ok:
		r.Add(Failed, "%s", known.Message)
	default:
		r.Add(Failed, "could not show that "+format, args...)
	}
	return err == nil
}
