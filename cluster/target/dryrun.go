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

// UsersDryRunner is an optional interface for a Users implementation whose server can roll back the
// creation of a user.
type UsersDryRunner interface {
	// DryRun creates and drops the user without committing anything. See DryRunUser for its errors.
	DryRun(ctx context.Context, u User) error
}

// SessionHolder is an optional interface for a Users implementation. It lets a dry run open a
// session as the test user. Some servers need an open session to show whether the administrator is
// allowed to terminate the user's sessions.
type SessionHolder interface {
	// HoldSession opens a session as u, if the server allows logins from this node. The returned
	// release function logs out and waits until the session is gone. The caller is expected to have
	// dropped the user by then, so release returns an error if it finds the session still open.
	HoldSession(ctx context.Context, u User) (release func(context.Context) error)
}

// DryRunUser checks that the user u, which must not exist yet, can be created and dropped. On a
// server that cannot roll back account changes, the user really exists for a moment, so its
// password must be random. The error wraps ErrPermanent if the options are wrong or the
// administrator lacks privileges.
func DryRunUser(ctx context.Context, users Users, u User) error {
	if d, ok := users.(UsersDryRunner); ok {
		return d.DryRun(ctx, u)
	}
	// Check that Drop works before creating the user. Otherwise the dry run could leave behind a
	// user that it cannot drop.
	if err := users.Drop(ctx, u); err != nil {
		return err
	}
	created := users.Create(ctx, u)
	release := func(context.Context) error { return nil }
	if h, ok := users.(SessionHolder); ok && created == nil {
		release = h.HoldSession(ctx, u)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second) // as for a lease
	defer cancel()
	dropped := cmp.Or(users.Drop(ctx, u), release(ctx))
	if dropped != nil {
		// Retry the drop. The first one may have failed because of the user's open session or the
		// custom revocation statements, so this one has neither.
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
	// one password at a time. The target fills in the time to change and verify the password. The
	// leader then adds the time for its Raft commits.
	Gap time.Duration
}

// Result is the outcome of one check, and says how it would affect the next rotation.
type Result string

// Values of Result.
const (
	Passed  Result = "ok"
	Warning Result = "warning" // the rotation would finish, but could disrupt jobs
	Failed  Result = "fails"   // the rotation would not finish
	// Unchecked means that the check was skipped, either because it would modify the server or
	// because the administrator lacks a privilege that it needs.
	Unchecked Result = "not checked"
)

// Add appends a finding.
func (r *Report) Add(result Result, format string, args ...any) {
	r.Findings = append(r.Findings, Finding{Result: result, Text: fmt.Sprintf(format, args...)})
}

// Check adds a finding: a failure if err is not nil, and otherwise a success with the formatted
// text. It reports whether the check passed.
func (r *Report) Check(err error, format string, args ...any) bool {
	switch known, ok := errors.AsType[*Error](err); {
	case err == nil:
		r.Add(Passed, format, args...)
	case ok:
		r.Findings = append(r.Findings,
			Finding{Result: Failed, Text: known.Message, Expected: fmt.Sprintf(format, args...)})
	default:
		r.Add(Failed, "could not show that "+format, args...)
	}
	return err == nil
}
