package throughput

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

// Names of the systems in the report.
const (
	hizoNow    = "Hizo"
	hizoBefore = "Hizo before"
	etcdName   = "etcd"
	baoName    = "Bao or Vault"
)

// system is a running cluster of three nodes.
type system struct {
	name, version string
	put, read     operation
	http          map[string]operation // operations named in httpReads; set only for the current Hizo build
	pids          []int                // process IDs of the nodes, starting with the leader
}

// leaderFirst moves the process of the leader to the front.
func leaderFirst(pids []int, leader int) []int {
	return slices.Concat(pids[leader:], pids[:leader])
}

// processes are the etcd or OpenBao servers. They are killed when this program exits.
type processes []*exec.Cmd

func (p *processes) start(log, program string, args ...string) error {
	out, err := os.Create(log)
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	*p = append(*p, cmd)
	return nil
}

func (p processes) pids() (pids []int) {
	for _, cmd := range p {
		pids = append(pids, cmd.Process.Pid)
	}
	return pids
}

func (p processes) kill() {
	for _, cmd := range p {
		cmd.Process.Kill()
		cmd.Wait()
	}
}

// versionOf returns the first line that a program prints about its version.
func versionOf(program string) (string, error) {
	out, err := exec.Command(program, "--version").Output()
	line, _, _ := strings.Cut(string(out), "\n")
	line, _, _ = strings.Cut(strings.Replace(line, ",", " (", 1), " (")
	return strings.Replace(line, " Version:", "", 1), err
}
