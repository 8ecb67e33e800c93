package child

import (
	"os"
	"syscall"

	"github.com/hizo/hizo/cmd/hizo/internal/mask"
)

// Command is a command that is ready to start. Windows supports neither Files nor Masks.
type Command struct {
	Path string
	Argv []string
	Env  []string
	// Files are extra open files, which keep their descriptor numbers. A Supervisor changes a variable
	// that is /proc/self/fd/N for one of them to /proc/PID/fd/N, which subprocesses can open too.
	Files []*os.File
	// Masks are the values to hide in the command's output. If nil, the output is not intercepted.
	Masks *mask.Set
	// Last means that no command is started after this one, so this process need not keep the pipes
	// and sockets that it inherited.
	Last bool
}

// StartError reports why the system could not start a command.
type StartError struct{ Err error }

func (e *StartError) Error() string { return "start the command: " + e.Err.Error() }
func (e *StartError) Unwrap() error { return e.Err }

// Status is the exit status of a child.
type Status struct {
	Code   int            // exit code, if the child was not killed by a signal
	Signal syscall.Signal // signal that killed the child, or 0; always 0 on Windows
}

// ExitCode returns the exit code as shells do: 128+n if signal n killed the child.
func (s Status) ExitCode() int {
	if s.Signal != 0 {
		return 128 + int(s.Signal)
	}
	return s.Code
}

// Streams are the standard streams of this process.
type Streams struct{ In, Out, Err *os.File }
