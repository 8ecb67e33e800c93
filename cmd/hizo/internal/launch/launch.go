// Package launch holds the code that `hizo run` and `hizo agent` share to start a command: process
// hardening, in-memory files, the credential proxy, and shell exit codes.
package launch

import (
	"context"
	"errors"
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// startAdvice returns a hint on how to invoke a command that failed to start, or "" if there is no
// hint.
func startAdvice(command string, err error) string {
	switch {
	case cli.OnWindows && strings.EqualFold(filepath.Ext(command), ".ps1"):
		return "write powershell -File " + command
	case errors.Is(err, exec.ErrDot):
		return "write ." + string(filepath.Separator) + command
	}
	return ""
}

// Exit codes of shells for a command that can't be started.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

// closeTimeout limits how long the cleanup after a run waits for the cluster.
const closeTimeout = 10 * time.Second

// CloseSource cleans up after a run. It revokes the run's leases and tells the cluster that the run
// no longer uses its secrets.
func CloseSource(s *cli.Session, source *values.Cluster) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.Ctx), closeTimeout)
	defer cancel()
	if err := source.Close(ctx); err != nil {
		s.Note("hizo: could not notify the cluster that this run has finished (%v): its leases last until they expire",
			err)
	}
}

// CannotStart handles a failure to start a command. It prints err and returns an error with the
// exit code that a shell would use. If err is not such a failure, it is returned unchanged.
func CannotStart(s *cli.Session, command string, err error) error {
	if e, ok := errors.AsType[*exec.Error](err); ok {
		err = e.Err
	} else if e, ok := errors.AsType[*child.StartError](err); ok {
		err = e.Err
	} else {
		return err
	}
	if e, ok := errors.AsType[syscall.Errno](err); ok {
		err = e
	}
	check := "check the command"
	if advice := startAdvice(command, err); advice != "" {
		check = advice
	} else if strings.Contains(command, " ") {
		check += ": its arguments are separate words, not in the same quotes"
	}
	s.Note("hizo: cannot run %q: %v: %s", s.Elide(command), err, s.Elide(check))
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return &cli.ExitError{Code: exitNotFound}
	}
	return &cli.ExitError{Code: exitNotExecutable}
}

// SweepFiles removes the in-memory secret files that killed runs have left behind.
func SweepFiles(s *cli.Session, under ...string) {
	if err := ramdir.Sweep(under...); err != nil {
		s.Note("warning: the files of a killed run could not be removed from memory: %v", err)
	}
}
