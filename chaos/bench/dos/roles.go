package dos

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/flood"
	"github.com/hizo/hizo/chaos/testbed"
)

// role says what a child process does: it is either a dummy server or an attacker.
type role struct {
	Dummy  bool
	Origin flood.Origin
	Attack string
	Port   int
}

const (
	allAttacks = "all at once"
	dummyPort  = 7999
)

func (r role) attacker() *flood.Attacker {
	attacks := slices.DeleteFunc(flood.Attacks(), func(a flood.Attack) bool {
		return r.Attack != allAttacks && a.Name != r.Attack
	})
	return &flood.Attacker{Origin: r.Origin, Attacks: attacks, Nodes: []int{1, 2, 3}, Port: r.Port}
}

func runRole(ctx context.Context, text string) error {
	var r role
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return err
	}
	if r.Dummy {
		return runDummy()
	}
	c := r.attacker()
	c.Run(ctx)
	if c.Connected.Load() == 0 || r.Port == testbed.ClientPort && c.Responded.Load() == 0 {
		return fmt.Errorf("the attacker has not reached port %d", r.Port)
	}
	return nil
}

// runDummy runs a server that closes every connection immediately. Attacking this server gives the
// baseline: the slowdown caused by merely running the attacker on the same machine.
func runDummy() error {
	l, err := net.Listen("tcp", fmt.Sprint(":", dummyPort))
	for err == nil {
		var conn net.Conn
		if conn, err = l.Accept(); err == nil {
			_ = conn.Close()
		}
	}
	return err
}

type process struct {
	*exec.Cmd
	ran time.Duration // run time, excluding pauses
}

// start starts a child process with GOMAXPROCS=1. The `prefix` arguments are prepended to its
// command line.
func start(r role, prefix ...string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	text, _ := json.Marshal(r)
	args := append(prefix, self, "dos", "-role", string(text))
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "GOMAXPROCS=1"), os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return &process{Cmd: cmd}, cmd.Start()
}

// during resumes the process, calls f, and then suspends the process again. The process's
// connections stay open while it is suspended.
func (p *process) during(f func()) {
	begun := time.Now()
	_ = p.Process.Signal(syscall.SIGCONT)
	f()
	_ = p.Process.Signal(syscall.SIGSTOP)
	p.ran += time.Since(begun)
}

// finish stops an attacker, and returns its CPU usage as a fraction of one core.
func (p *process) finish() (float64, error) {
	_ = p.Process.Signal(syscall.SIGTERM)
	_ = p.Process.Signal(syscall.SIGCONT)
	if err := p.Wait(); err != nil {
		return 0, err
	}
	return float64(p.ProcessState.UserTime()+p.ProcessState.SystemTime()) / float64(p.ran), nil
}

func (p *process) end() {
	_ = p.Process.Kill()
	_ = p.Wait()
}
