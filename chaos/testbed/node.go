package testbed

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/disk"
	"github.com/hizo/hizo/chaos/probe"
)

// Node is one node of the cluster. Its `hizod server` process may be stopped.
type Node struct {
	Number int    // node number, starting at 1
	Name   string // "n1", "n2" and so on
	Dir    string // directory with config.yaml, data, hsm and log

	hizod        string
	env          []string
	loopbackAddr string // client address, if the node has no network namespace

	logGate sync.Mutex // locked while the log pipe must not be read; see BlockLog

	mu      sync.Mutex
	logPipe string            // path at which the pipe of the process's output can be opened
	token   map[string][]byte // the last complete content of SoftHSM's token file, by its path
	starts  int
	cmd     *exec.Cmd
	done    chan struct{}
	paused  bool // whether the process is paused by SIGSTOP
	// These fields count the exits of the process. crashes counts unexpected exits. allowedExits
	// and selfKills count the exits while AllowExit and AllowSelfKill, respectively, were in
	// effect.
	crashes      int
	allowedExits int
	selfKills    int
	exitFaults   int  // number of active faults that allow the process to exit
	killFaults   int  // number of active faults that make the process kill itself
	stopping     bool // whether Stop was called
	// Control drives the test probes that are compiled into hizod. It is nil if the binary was
	// built without probes.
	Control *probe.Control
	// Disk is the simulated disk that holds the data directory. It is nil if the node uses a real
	// disk.
	Disk *disk.Disk
}

// ClientAddr returns the address at which the node serves clients.
func (n *Node) ClientAddr() string {
	return cmp.Or(n.loopbackAddr, net.JoinHostPort(Addr(n.Number), strconv.Itoa(ClientPort)))
}

const metricsPort = "9100"

// MetricsURL returns the URL of the node's metrics. They are served only if Config.Metrics is set.
func (n *Node) MetricsURL() string {
	return "http://" + net.JoinHostPort(Addr(n.Number), metricsPort) + "/metrics"
}

// Data returns the path at which the data directory can be read and changed while the process is
// stopped.
func (n *Node) Data() string {
	if n.Disk != nil {
		return n.Path("disk")
	}
	return n.Path("data")
}

// InvalidateCache drops the cache of the node's simulated disk. Call it after changing files in the
// n.Data() directory, so that the process sees the changes.
func (n *Node) InvalidateCache() error {
	if n.Disk == nil {
		return nil
	}
	return n.Disk.Forget()
}

// Path returns a path in the node's directory.
func (n *Node) Path(elem ...string) string { return filepath.Join(append([]string{n.Dir}, elem...)...) }

// Start starts the process if it is not running. The arguments are additional environment
// variables.
func (n *Node) Start(extra ...string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.running() {
		return nil
	}
	if err := n.repairToken(); err != nil {
		return err
	}
	log, copied, err := n.pipeLog()
	if err != nil {
		return err
	}
	defer log.Close()
	// `ip netns exec` replaces itself with hizod, so cmd.Process is hizod.
	args := append(n.NetnsPrefix(), n.hizod, "server", "--config", n.Path("config.yaml"))
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(append([]string{"PATH=" + os.Getenv("PATH")}, n.env...), extra...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	done := make(chan struct{})
	n.cmd, n.done, n.paused, n.stopping = cmd, done, false, false
	n.starts++
	go func() {
		_ = cmd.Wait()
		<-copied
		n.mu.Lock()
		status, _ := cmd.ProcessState.Sys().(syscall.WaitStatus)
		killed := status.Signaled() && status.Signal() == syscall.SIGKILL
		switch {
		case n.cmd != cmd || n.stopping:
		case killed && n.killFaults > 0:
			n.selfKills++
		case !killed && n.exitFaults > 0:
			n.allowedExits++
		default:
			n.crashes++
		}
		n.mu.Unlock()
		close(done)
	}()
	return nil
}

// repairToken restores SoftHSM's token file if a killed process left it incomplete. SoftHSM 2.6.1
// truncates and rewrites that file at every login, so a crash can corrupt it. A real HSM does not
// have this problem. The caller must hold n.mu.
func (n *Node) repairToken() error {
	paths, _ := filepath.Glob(n.Path("hsm", "tokens", "*", "token.object")) // the pattern is valid
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if len(content) < len(n.token[path]) {
			return os.WriteFile(path, n.token[path], 0o600)
		}
		n.token = map[string][]byte{path: content}
	}
	return nil
}

// NetnsPrefix returns the command-line prefix that runs a program in the node's network namespace.
func (n *Node) NetnsPrefix() []string {
	if n.loopbackAddr != "" {
		return nil
	}
	return []string{"ip", "netns", "exec", namespace(n.Number)}
}

// PID returns the ID of the node's most recent process.
func (n *Node) PID() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cmd.Process.Pid
}

// Starts returns how often a process was started.
func (n *Node) Starts() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.starts
}

// Signal sends a signal to the node's most recent process.
func (n *Node) Signal(sig syscall.Signal) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cmd.Process.Signal(sig)
}

// Proc calls ProcValue for the node's running process.
func (n *Node) Proc(file, key string) (int64, error) { return ProcValue(n.PID(), file, key) }

// CPUTime returns the CPU time that the running process has used.
func (n *Node) CPUTime() (time.Duration, error) { return CPUTime(n.PID()) }

// BytesReceived returns the number of bytes that the node's network interface has received.
func (n *Node) BytesReceived() (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/sys/class/net/veth%d/statistics/tx_bytes", n.Number))
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(string(bytes.TrimSpace(text)), 10, 64)
}

func (n *Node) running() bool {
	if n.done == nil {
		return false
	}
	select {
	case <-n.done:
		return false
	default:
		return true
	}
}

// Running reports whether the process exists. A paused process counts as running.
func (n *Node) Running() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.running()
}

// Crashes returns how often the process exited unexpectedly.
func (n *Node) Crashes() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.crashes
}

// AllowExit sets whether an exit of the node's process is expected, and so does not count as a
// crash. A fault passes true when it begins and false when it ends.
func (n *Node) AllowExit(may bool) { n.countFault(&n.exitFaults, may) }

// AllowSelfKill is like AllowExit, for a fault that makes the process send itself SIGKILL.
func (n *Node) AllowSelfKill(may bool) { n.countFault(&n.killFaults, may) }

func (n *Node) countFault(faults *int, may bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if may {
		*faults++
	} else {
		*faults--
	}
}

// ForbidExit undoes all calls of AllowExit, so that an exit counts as a crash again.
func (n *Node) ForbidExit() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.exitFaults = 0
}

// AllowedExits returns how often the process exited while AllowExit was in effect.
func (n *Node) AllowedExits() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.allowedExits
}

// SelfKills returns how often the process killed itself while AllowSelfKill was in effect.
func (n *Node) SelfKills() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.selfKills
}

// Paused reports whether the process is paused (proc(5), state T).
func (n *Node) Paused() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.running() {
		return false
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.cmd.Process.Pid))
	return err == nil && bytes.Contains(stat, []byte(") T "))
}

// Stop sends sig (SIGKILL or SIGTERM) to the process, and waits for it to exit. If the process is
// still running after 15 s, Stop kills it and returns an error.
func (n *Node) Stop(sig syscall.Signal) error {
	n.mu.Lock()
	if !n.running() {
		n.mu.Unlock()
		return nil
	}
	n.stopping = true
	cmd, done := n.cmd, n.done
	if n.paused {
		_ = cmd.Process.Signal(syscall.SIGCONT)
		n.paused = false
	}
	err := cmd.Process.Signal(sig)
	n.mu.Unlock()
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case <-done:
		return nil
	case <-time.After(15 * time.Second):
		_ = cmd.Process.Kill()
		<-done
		return fmt.Errorf("%s did not exit on %v within 15 s", n.Name, sig)
	}
}

// Pause pauses the process (SIGSTOP) if the argument is true, and resumes it (SIGCONT) otherwise.
func (n *Node) Pause(on bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.running() || n.paused == on {
		return nil
	}
	sig := syscall.SIGCONT
	if on {
		sig = syscall.SIGSTOP
	}
	if err := n.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	n.paused = on
	return nil
}

// LogText returns everything that the process has printed.
func (n *Node) LogText() []byte {
	data, err := os.ReadFile(n.Path("log"))
	if err != nil {
		return []byte(err.Error())
	}
	return data
}
