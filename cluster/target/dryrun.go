package target

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// DryRunner is a Target that can check its servers without changing anything.
type DryRunner interface {
	// DryRun checks the prerequisites of a rotation: addresses, privileges, limits and host rules.
	// a.New is nil. An unreachable server is reported as a finding.
	DryRun(ctx context.Context, a Attempt) Report
}

// Report is the result of a dry run.
type Report struct {
	Findings []Finding
	// Gap estimates how long logins fail during a rotation, and is set only if the account holds
	// one value at a time. It is the measured time from a change until the new value is verified on
	// all servers. The leader adds the time for its own commits.
	Gap time.Duration
}

// Finding is the result of one check. Like the message of an Error, Text contains neither a secret
// nor text from a server.
type Finding struct {
	Result Result
	Text   string
}

// Result is the severity of a Finding for the next rotation.
type Result string

// Values of Result.
const (
	Passed    Result = "ok"
	Warning   Result = "warning"     // the rotation would finish, but jobs may suffer
	Failed    Result = "fails"       // the rotation would not finish
	Unchecked Result = "not checked" // only a change would show it, or the administrator lacks the privilege to check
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
