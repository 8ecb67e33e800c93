package servertest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// supervisorScript is the shell script that starts and stops a server. $1 is the server's
// directory, $2 is the signal that stops the server, and the remaining arguments are the server's
// command line. The script reads commands from stdin, responds to each with one line, and exits
// when stdin is closed.
const supervisorScript = `
dir=$1 signal=$2; shift 2
pid=
stop() { if [ -n "$pid" ]; then kill -s "$signal" "$pid" 2>/dev/null; wait "$pid" 2>/dev/null; pid=; fi; }
while read -r word; do
  case $word in
    start) "$@" >>"$dir/log" 2>&1 </dev/null & pid=$!; echo "$pid" ;;
    alive) if [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; then echo yes; else echo no; fi ;;
    stop) stop; echo stopped ;;
  esac
done
stop
rm -rf -- "$dir"
`

// process is a test server together with the shell process that starts and stops it (see
// supervisorScript).
type process struct {
	dir    string
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Reader
}

// supervise starts a supervisor shell for the server in dir. The `command` argument is the server's
// command line. The server does not run until process.start is called.
func (a account) supervise(dir, signal string, command ...string) (*process, error) {
	cmd := exec.Command("/bin/sh", append([]string{"-c", supervisorScript, "supervisor", dir, signal}, command...)...)
	cmd.SysProcAttr = a.attr()
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C"}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return &process{dir: dir, cmd: cmd, stdin: stdin, stdout: bufio.NewReader(stdout)}, nil
}

// command sends one command to the supervisor and returns its response.
func (p *process) command(word string) (string, error) {
	if _, err := io.WriteString(p.stdin, word+"\n"); err != nil {
		return "", err
	}
	line, err := p.stdout.ReadString('\n')
	return strings.TrimSpace(line), err
}

// errExited means that a server exited before it was ready, perhaps because another process took
// its port.
var errExited = errors.New("the server has ended")

// start starts the server and waits until ready returns nil.
func (p *process) start(ready func() error) error {
	if _, err := p.command("start"); err != nil {
		return err
	}
	const timeout = 4 * Timeout // RabbitMQ needs many seconds of CPU time to start
	deadline := time.Now().Add(timeout)
	for {
		err := ready()
		alive, sayErr := p.command("alive")
		switch {
		case sayErr != nil:
			return sayErr
		case alive != "yes":
			return fmt.Errorf("%w: %v\n%s", errExited, err, p.tail())
		case err == nil:
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("the server is not ready after %v: %w\n%s", timeout, err, p.tail())
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (p *process) stop() error {
	_, err := p.command("stop")
	return err
}

// close stops the server, and waits until its directory is deleted.
func (p *process) close() error {
	if err := p.stdin.Close(); err != nil {
		return err
	}
	return p.cmd.Wait()
}

func (p *process) log() (string, error) {
	b, err := os.ReadFile(filepath.Join(p.dir, "log"))
	return string(b), err
}

// tail returns the last lines of the server's log, for error messages.
func (p *process) tail() string {
	text, err := p.log()
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-10):], "\n")
}

// server holds the state that is common to all test servers.
type server struct {
	Port    int
	CA      string // PEM certificate of the CA that signed the server's certificate
	process *process
	ready   func() error
	logs    []string // names of further log files, in addition to "log"
}

// attempts is the maximum number of ports on which template.launch tries to start a server.
const attempts = 5

// Stop stops the server. It keeps its data and its port.
func (s *server) Stop(t testing.TB) {
	t.Helper()
	if err := s.process.stop(); err != nil {
		t.Fatal(err)
	}
}

// Start starts a stopped server again.
func (s *server) Start(t testing.TB) {
	t.Helper()
	if err := s.process.start(s.ready); err != nil {
		t.Fatal(err)
	}
}

// Log returns everything that the server has logged.
func (s *server) Log(t testing.TB) string {
	t.Helper()
	text, err := s.process.log()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range s.logs {
		b, err := os.ReadFile(filepath.Join(s.process.dir, name))
		if err != nil {
			t.Fatal(err)
		}
		text += string(b)
	}
	return text
}

// closeAfter stops the server when the test finishes.
func (s *server) closeAfter(t testing.TB) {
	t.Helper()
	t.Cleanup(func() {
		if err := s.process.close(); err != nil {
			t.Errorf("the server's supervisor: %v", err)
		}
		if _, err := os.Stat(s.process.dir); !os.IsNotExist(err) {
			t.Errorf("%s is still there: %v", s.process.dir, err)
		}
	})
}
