// Package baseline runs the systems that the benchmarks compare Hizo with.
package baseline

import (
	"crypto/x509"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// Processes are the servers of one cluster. They are killed when this program exits.
type Processes []*exec.Cmd

// Start starts a server, and writes its output to the file named by the `log` argument.
func (p *Processes) Start(log, program string, args ...string) error {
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

// PIDs returns the process IDs in the order in which the servers were started.
func (p Processes) PIDs() (pids []int) {
	for _, cmd := range p {
		pids = append(pids, cmd.Process.Pid)
	}
	return pids
}

// Kill kills all servers and waits for them to exit.
func (p Processes) Kill() {
	for _, cmd := range p {
		cmd.Process.Kill()
		cmd.Wait()
	}
}

// VersionOf returns the first line that a program prints about its version.
func VersionOf(program string) (string, error) {
	out, err := exec.Command(program, "--version").Output()
	line, _, _ := strings.Cut(string(out), "\n")
	line, _, _ = strings.Cut(strings.Replace(line, ",", " (", 1), " (")
	return strings.Replace(line, " Version:", "", 1), err
}

// Pool returns a pool with the given CA certificates.
func Pool(pem []byte) *x509.CertPool {
	p := x509.NewCertPool()
	p.AppendCertsFromPEM(pem)
	return p
}
