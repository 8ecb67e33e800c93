//go:build unix

package runsocket

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// The helper's descriptors.
const (
	listenerFD = 3
	handoverFD = 4
)

// handover is what the helper needs to serve a run.
type handover struct {
	Scope Scope
	Login joblogin.Shared
	Path  string
	PID   int // the command's process ID
}

func ours(st os.FileInfo) bool { return int(st.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() }

// StartHelper starts the helper process, which waits for HandOver. It has its own session, and no
// environment or standard streams. A shell starts it in the background if there is one, so that it
// is not a child of the command, which may wait for all of its children. PID 1 would adopt the
// helper even then, so it starts none, and must serve the socket itself.
func (s *Socket) StartHelper() error {
	if os.Getpid() == 1 {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	listener, err := s.File()
	if err != nil {
		return err
	}
	defer listener.Close()
	// Passing the file on makes the shared listener blocking, and this process may yet serve it.
	defer func() { _ = unix.SetNonblock(int(listener.Fd()), true) }()
	// Unlike a pipe, a socket cannot be opened through /proc by another process.
	syscall.ForkLock.RLock()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err == nil {
		unix.CloseOnExec(pair[0])
		unix.CloseOnExec(pair[1])
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return err
	}
	theirs := os.NewFile(uintptr(pair[1]), "handover")
	defer theirs.Close()
	s.helper = os.NewFile(uintptr(pair[0]), "handover")
	command := func(argv ...string) *exec.Cmd {
		return &exec.Cmd{
			Path: argv[0], Args: argv, Env: []string{}, ExtraFiles: []*os.File{listener, theirs},
			SysProcAttr: &syscall.SysProcAttr{Setsid: true},
		}
	}
	if shell := command("/bin/sh", "-c", `"$0" __socket &`, program); shell.Start() == nil {
		return shell.Wait()
	}
	return command(program, "__socket").Start()
}

// HandOver tells the helper to serve until this process, or the command that replaces it, exits.
// If the login is private, it first waits until debuggers can no longer attach to the helper.
func (s *Socket) HandOver(scope Scope, login joblogin.Shared, private bool) error {
	if private {
		if _, err := s.helper.Read(make([]byte, 1)); err != nil {
			return errors.New("its helper process did not start")
		}
	}
	return json.NewEncoder(s.helper).Encode(handover{scope, login, s.Path, os.Getpid()})
}

// RunHelper is the main function of the helper process.
func RunHelper(s *cli.Session) error {
	launch.HardenProcess()
	// systemd and Slurm signal all processes of a job, and the command may need values as it stops.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM)
	child.CloseInherited(handoverFD)
	from := os.NewFile(handoverFD, "handover")
	_, _ = from.Write([]byte{0}) // fails if the run has not waited for it
	var h handover
	err := json.NewDecoder(from).Decode(&h)
	if from.Close(); err != nil {
		return errors.New("this command is internal to `hizo run`")
	}
	defer remove(h.Path)
	for i, w := range h.Scope.Job.Wants { // JSON omits the positions of a composition's parts
		if h.Scope.Job.Wants[i], err = values.ParseWant(w.Name, w.Text()); err != nil {
			return err
		}
	}
	l, err := net.FileListener(os.NewFile(listenerFD, "listener"))
	if err != nil {
		return err
	}
	cluster, keep, err := h.Login.Connect(s)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		if !awaitExit(h.PID) {
			for unix.Kill(h.PID, 0) != unix.ESRCH {
				time.Sleep(200 * time.Millisecond)
			}
		}
		remove(h.Path)
	}()
	(&Server{Scope: h.Scope}).Serve(ctx, l, cluster, keep)
	return nil
}
