// Package child runs a command on Windows. Windows has no exec call that replaces the current
// process, so this process keeps running as the command's parent.
//
//   - Ctrl-C reaches every process of the console. The command decides how to handle it, and this
//     process waits for the command.
//   - If this process is killed, a job object terminates the command and all its descendants.
//   - If the command exits on its own, its remaining descendants keep running, as they would
//     without this parent.
package child

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// Replace runs the command and exits with its exit code. It returns only if the command cannot be
// started.
func (c Command) Replace() error {
	child, err := NewSupervisor(Streams{os.Stdin, os.Stdout, os.Stderr}).Start(c)
	if err == nil {
		os.Exit(child.Status().Code)
	}
	return err
}

// isBatch reports whether the command is a batch file, which cmd.exe runs. Windows ignores trailing
// dots and spaces in a file name.
func (c Command) isBatch() bool {
	extension := strings.ToLower(filepath.Ext(strings.TrimRight(c.Path, ". ")))
	return extension == ".bat" || extension == ".cmd"
}

// Check rejects arguments that cannot be passed unchanged to a batch file. cmd.exe reparses such
// arguments, and no quoting is safe for all batch files. The error does not quote the argument,
// which may be a secret.
func (c Command) Check() error {
	if !c.isBatch() {
		return nil
	}
	const why = "%s is a batch file, and cmd would read %q in %s as a variable or as syntax: run the program that the file starts"
	if strings.Contains(c.Path, "%") {
		return fmt.Errorf(why, c.Path, '%', "its path")
	}
	for n, arg := range c.Argv[1:] {
		if i := strings.IndexAny(arg, "%!^&|<>\"\r\n"); i >= 0 {
			return fmt.Errorf(why, c.Path, arg[i], fmt.Sprint("argument ", n+1))
		}
	}
	return nil
}

// prepare turns the command into a process that can be started.
func (c Command) prepare() (*exec.Cmd, error) {
	if c.Masks != nil || len(c.Files) > 0 {
		return nil, errors.New("masked output and open files are not available on Windows")
	}
	// Env must not be nil, or the child would inherit this process's environment.
	cmd := &exec.Cmd{Path: c.Path, Args: c.Argv, Env: append([]string{}, c.Env...)}
	if !c.isBatch() {
		return cmd, nil
	}
	system, err := windows.GetSystemDirectory()
	if err != nil {
		return nil, err
	}
	// The /s flag makes cmd.exe remove only the outer quotes, so that both the path and the
	// arguments may contain spaces. The /d flag skips AutoRun commands.
	words := []string{`"` + filepath.FromSlash(c.Path) + `"`}
	for _, arg := range c.Argv[1:] {
		words = append(words, syscall.EscapeArg(arg))
	}
	cmd.Path = filepath.Join(system, "cmd.exe")
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: `cmd.exe /d /s /c "` + strings.Join(words, " ") + `"`}
	return cmd, c.Check()
}

// Raise does nothing, because processes are not terminated by signals on Windows.
func (Status) Raise() {}

func (s Status) String() string { return fmt.Sprintf("exited with %d", s.Code) }

// Supervisor starts a child, and keeps this process alive until the child has exited.
type Supervisor struct {
	Sends []os.Signal // ignored on Windows

	streams Streams
	signals chan os.Signal
}

// NewSupervisor returns a Supervisor. From then on, Ctrl-C and Ctrl-Break no longer terminate this
// process.
func NewSupervisor(s Streams) *Supervisor {
	k := &Supervisor{streams: s, signals: make(chan os.Signal, 1)}
	// Catch the signals, because signal.Ignore would not keep Ctrl-C from terminating this process.
	// On Windows, SIGTERM means that the console window is closing.
	signal.Notify(k.signals, os.Interrupt, syscall.SIGTERM)
	return k
}

// Close stops catching console events.
func (k *Supervisor) Close() { signal.Stop(k.signals) }

// Signals returns the channel that receives console events.
func (k *Supervisor) Signals() <-chan os.Signal { return k.signals }

// Forward does nothing, because the console has already delivered the event to the child.
func (*Supervisor) Forward(os.Signal) {}

// Start starts a command.
func (k *Supervisor) Start(command Command) (*Child, error) {
	cmd, err := command.prepare()
	if err != nil {
		return nil, err
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = k.streams.In, k.streams.Out, k.streams.Err
	job, err := joinJob()
	if err != nil {
		return nil, fmt.Errorf("create the job object that terminates the command with this process: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(&StartError{err}, limitJob(job, 0))
	}
	c := &Child{process: cmd.Process, done: make(chan struct{})}
	go func() {
		defer close(c.done)
		_ = cmd.Wait() // the exit status is read from ProcessState
		c.status = Status{Code: cmd.ProcessState.ExitCode()}
		_ = limitJob(job, 0) // if this fails, the command's remaining descendants are killed when this process exits
	}()
	return c, nil
}

// joinJob puts this process into a new job object, so that every child belongs to the job from the
// moment it starts. The handle is left open on purpose. Windows closes it when this process exits,
// and then kills all processes in the job.
func joinJob() (windows.Handle, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return 0, err
	}
	if err := limitJob(job, windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE); err != nil {
		return 0, err
	}
	return job, windows.AssignProcessToJobObject(job, windows.CurrentProcess())
}

// limitJob sets the limits of a job object. It always allows processes to leave the job, so that
// the command can still start processes with CREATE_BREAKAWAY_FROM_JOB.
func limitJob(job windows.Handle, flags uint32) error {
	var limits windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	limits.BasicLimitInformation.LimitFlags = flags | windows.JOB_OBJECT_LIMIT_BREAKAWAY_OK
	var pinner runtime.Pinner // pin limits in memory, because the system call takes its address as a uintptr
	pinner.Pin(&limits)
	defer pinner.Unpin()
	_, err := windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(&limits)), uint32(unsafe.Sizeof(limits)))
	return err
}

// Child is a running command.
type Child struct {
	process *os.Process
	done    chan struct{} // closed when status is set
	status  Status
}

// Pid returns the child's process ID.
func (c *Child) Pid() int { return c.process.Pid }

// Done returns a channel that is closed when the child has exited.
func (c *Child) Done() <-chan struct{} { return c.done }

// Status waits for the child to exit and returns its exit status.
func (c *Child) Status() Status {
	<-c.done
	return c.status
}

// Signal sends a signal to the child. On Windows only SIGKILL has an effect.
func (c *Child) Signal(sig syscall.Signal) { _ = c.process.Signal(sig) }

// Stop kills the child, because Windows has no way to ask a single process to exit.
func (c *Child) Stop(syscall.Signal, time.Duration) Status {
	c.Signal(syscall.SIGKILL)
	return c.Status()
}

// ReserveDescriptors does nothing on this system.
func ReserveDescriptors() {}
