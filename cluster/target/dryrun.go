package target

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// DryRunner is a Target that can look at its servers without changing anything.
type DryRunner interface {
	// DryRun checks what a rotation needs: addresses, rights, limits, host rules. a.New is nil. An
	// unreachable server is a finding like any other.
	DryRun(ctx context.Context, a Attempt) Report
}

// Report is the result of a dry run.
type Report struct {
	Findings []Finding
	// Gap is set if the account holds one value only: the measured time from a change until the new
	// value is proven at all servers. The leader adds the time of its records.
	Gap time.Duration
}

// Finding is the result of one check. Like the message of an Error, Text holds neither a value nor
// the text of a server.
type Finding struct {
	Result Result
	Text   string
}

// Result says what a Finding means for the next rotation.
type Result string

// The results.
const (
	Passed    Result = "ok"
	Warning   Result = "warning"     // the rotation would finish, but jobs may suffer
	Fails     Result = "fails"       // the rotation would not finish
	Unchecked Result = "not checked" // only a change would show it, or the administrator may not look
)

// Add appends a finding.
func (r *Report) Add(result Result, format string, args ...any) {
	r.Findings = append(r.Findings, Finding{result, fmt.Sprintf(format, args...)})
}

// Check adds err as a failure, or the text if err is nil. It reports whether the check has passed.
func (r *Report) Check(err error, format string, args ...any) bool {
	switch known, ok := errors.AsType[*Error](err); {
	case err == nil:
		r.Add(Passed, format, args...)
	case ok:
		r.Add(Fails, "%s", known.Message)
	default:
		r.Add(Fails, "could not show that "+format, args...)
	}
	return err == nil
}
