// Package swtpm runs a software TPM 2.0, the program swtpm, for development and tests. Its keys are
// in ordinary files.
package swtpm

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
)

// ErrNotInstalled means that the program swtpm is missing.
var ErrNotInstalled = errors.New("swtpm is not installed; install with: sudo apt-get install swtpm")

const (
	maxSocketPath = 100 // maximum socket path length in bytes; Linux allows 107
	startLimit    = 30 * time.Second
)

// TPM is a swtpm child process, which is killed when this process exits. Its methods must not be
// called concurrently.
type TPM struct {
	// Socket is the path of the TPM's Unix socket, for use as tpm.Config.Device. swtpm serves one
	// connection at a time, and other connections wait.
	Socket string

	dir string
	// temp is a temporary directory for the socket. It is used only if a socket path inside the
	// state directory would be too long.
	temp    string
	process *os.Process
	done    chan struct{} // closed when the process has ended
}

// Installed returns ErrNotInstalled if swtpm is not in PATH.
func Installed() error {
	if _, err := exec.LookPath("swtpm"); err != nil {
		return ErrNotInstalled
	}
	return nil
}

// Start starts a TPM with its state in dir. An empty or missing dir yields a new TPM. It returns
// ErrNotInstalled, the errors of PowerOn, and those of package os.
func Start(dir string) (*TPM, error) {
	if err := Installed(); err != nil {
		return nil, err
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	t := &TPM{dir: dir, Socket: filepath.Join(dir, "socket")}
	if len(t.Socket) > maxSocketPath {
		// Use /tmp instead of $TMPDIR, because a socket path inside $TMPDIR could also be too long.
		if t.temp, err = os.MkdirTemp("/tmp", "hizo-swtpm"); err != nil {
			return nil, err
		}
		t.Socket = filepath.Join(t.temp, "socket")
	}
	if err := t.PowerOn(); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

// PowerOn restarts the TPM after PowerOff, on the same socket, with its PCRs reset. It returns an
// error if swtpm can't be started, or does not accept connections.
func (t *TPM) PowerOn() error {
	// Pass relative paths, because the directory's path may contain a comma, which swtpm would
	// treat as an option separator.
	cmd := exec.Command("swtpm", "socket", "--tpm2", "--tpmstate", "dir=.,mode=0600", "--flags",
		"not-need-init,startup-clear",
		"--server", "type=unixio,mode=0600,path="+filepath.Join(t.temp, "socket"))
	var output bytes.Buffer
	cmd.Dir, cmd.Stderr = t.dir, &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	started, done := make(chan error), make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // keep this thread alive, because Pdeathsig kills swtpm when the thread exits
		defer runtime.UnlockOSThread()
		started <- cmd.Start()
		_ = cmd.Wait() // swtpm exits on a signal, so Wait's error is expected
	}()
	if err := <-started; err != nil {
		return fmt.Errorf("start swtpm: %w", err)
	}
	t.process, t.done = cmd.Process, done
	for limit := time.After(startLimit); ; {
		c, err := net.Dial("unix", t.Socket)
		if err == nil {
			return c.Close()
		}
		select {
		case <-done:
			return fmt.Errorf("swtpm in %s exited during startup: %s", t.dir, bytes.TrimSpace(output.Bytes()))
		case <-limit:
			t.PowerOff()
			return fmt.Errorf("swtpm did not start within %v: %w", startLimit, err)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// PowerOff simulates a power loss: it stops the TPM without TPM2_Shutdown. The swtpm process is
// still allowed to finish writing its state file.
func (t *TPM) PowerOff() {
	if t.process == nil {
		return
	}
	_ = t.process.Signal(syscall.SIGTERM) // the process may have exited already
	select {
	case <-t.done:
	case <-time.After(2 * time.Second):
		_ = t.process.Kill()
		<-t.done
	}
	t.process = nil
}

// Close stops the TPM, and keeps its state in its directory. It returns an error if the socket
// can't be removed.
func (t *TPM) Close() error {
	t.PowerOff()
	return errors.Join(os.RemoveAll(t.Socket), os.RemoveAll(t.temp))
}
