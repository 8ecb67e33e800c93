package chaos

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/seal/softhsm"
)

// waitTimeout bounds every wait. The machine may be busy with other packages' tests.
const waitTimeout = 30 * time.Second

// testbed is a cluster of `hizod server` processes that `hizod dev` has set up. The test owns the
// processes, so it can kill, reconfigure and restart each one. All its files are in dir.
type testbed struct {
	t     *testing.T // the running subtest
	whole *testing.T // the top-level test, which determines the lifetime of the processes
	dir   string
	nodes []*node
	env   []string // environment for hizo, as set by `hizod dev`
	*client.Client

	mu   sync.Mutex
	said bytes.Buffer // everything that the programs printed
}

// newTestbed creates a cluster with `hizod dev`, and then starts its nodes as separate processes.
// The nodes therefore always begin with a cold restart, in which they unseal each other.
func newTestbed(t *testing.T, nodes int, prepare ...func(*node)) *testbed {
	t.Helper()
	return newTestbedOf(t, filepath.Join(bin, "hizod"), nodes, prepare...)
}

// newTestbedOf is like newTestbed, but initializes the cluster with the given hizod binary.
func newTestbedOf(t *testing.T, hizod string, nodes int, prepare ...func(*node)) *testbed {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes; not with -short")
	}
	l := &testbed{t: t, whole: t, dir: filepath.Join(t.TempDir(), "testbed")}
	out := l.run(exec.Command(hizod, "dev", "--nodes", strconv.Itoa(nodes), "--dir", l.dir,
		"--hsm", sealKind(), "--exec", `echo "$HIZO_ADDRS"`))
	if out.code != 0 {
		t.Fatalf("hizod dev: exit code %d\n%s", out.code, out.err)
	}
	addrs := strings.Split(strings.TrimSpace(out.out), ",")
	if len(addrs) != nodes {
		t.Fatalf("hizod dev printed the addresses %q", out.out)
	}
	l.env = []string{
		"HIZO_ADDRS=" + strings.Join(addrs, ","), "HIZO_CACERT=" + l.path("ca.pem"),
		"HIZO_TOKEN_FILE=" + l.path("admin.token"), "HIZO_TRUST=" + l.path("trust"),
	}
	ca, err := os.ReadFile(l.path("ca.pem"))
	if err != nil {
		t.Fatal(err)
	}
	if l.Client, err = client.New(client.Config{
		Addrs: addrs, CA: ca, Token: client.TokenFile(l.path("admin.token")),
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	for i, addr := range addrs {
		n := &node{testbed: l, name: fmt.Sprintf("n%d", i+1), dir: l.path("nodes", strconv.Itoa(i+1)), addr: addr}
		if sealKind() == "softhsm" {
			n.env = []string{softhsm.ConfEnv + "=" + filepath.Join(n.dir, "hsm", "softhsm2.conf")}
		}
		for _, p := range prepare {
			p(n)
		}
		l.nodes = append(l.nodes, n)
		n.start()
	}
	l.awaitUnsealed(l.nodes...)
	return l
}

// sealKind returns the seal type that this machine supports.
func sealKind() string {
	if _, err := softhsm.Module(); err != nil {
		return "software"
	}
	return "softhsm"
}

// needSoftHSM skips the test if SoftHSM2 is not installed.
func needSoftHSM(t *testing.T) {
	t.Helper()
	if _, err := softhsm.Module(); err != nil {
		t.Skip(err)
	}
}

func (l *testbed) path(elem ...string) string {
	return filepath.Join(append([]string{l.dir}, elem...)...)
}

// result holds the output and exit code of a program.
type result struct {
	out, err string
	code     int
}

// run runs a program to completion and records its output.
func (l *testbed) run(cmd *exec.Cmd) result {
	l.t.Helper()
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		l.t.Fatal(err)
	}
	timer := time.AfterFunc(2*waitTimeout, func() { _ = cmd.Process.Kill() })
	err := cmd.Wait()
	if !timer.Stop() {
		l.t.Fatalf("%v does not end\n%s%s", cmd.Args, &out, &errs)
	}
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		l.t.Fatal(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.said.Write(out.Bytes())
	l.said.Write(errs.Bytes())
	return result{out.String(), errs.String(), cmd.ProcessState.ExitCode()}
}

// hizo runs the client with stdin and the cluster's environment.
func (l *testbed) hizo(stdin string, args ...string) result {
	l.t.Helper()
	return l.hizoWith(l.env, stdin, args...)
}

func (l *testbed) hizoWith(env []string, stdin string, args ...string) result {
	l.t.Helper()
	cmd := exec.Command(filepath.Join(bin, "hizo"), args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + l.dir}, env...)
	cmd.Stdin = strings.NewReader(stdin)
	return l.run(cmd)
}

// hizod runs a hizod command to completion.
func (l *testbed) hizod(args ...string) result {
	l.t.Helper()
	return l.run(exec.Command(filepath.Join(bin, "hizod"), args...))
}

// hizod runs a hizod command with this node's configuration and HSM token.
func (n *node) hizod(args ...string) result {
	n.testbed.t.Helper()
	cmd := exec.Command(n.executable(), slices.Concat(args, []string{"--config", n.path("config.yaml")})...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH")}, n.env...)
	return n.testbed.run(cmd)
}

// must runs hizo and returns its standard output. It fails the test if the command fails.
func (l *testbed) must(stdin string, args ...string) string {
	l.t.Helper()
	r := l.hizo(stdin, args...)
	if r.code != 0 {
		l.t.Fatalf("hizo %v: exit code %d\n%s%s", args, r.code, r.err, l.errors())
	}
	return r.out
}

// putKept creates the vault ml, and a secret that must survive the test.
func (l *testbed) putKept() {
	l.t.Helper()
	l.must("", "vault", "create", "ml")
	l.must("the value", "secret", "put", "ml/kept", "f=-")
}

// checkKept checks that the secret of putKept still has its value.
func (l *testbed) checkKept() {
	l.t.Helper()
	if got := l.must("", "secret", "get", "ml/kept", "--field", "f"); got != "the value" {
		l.t.Errorf("ml/kept is %q", got)
	}
}

// errors returns the errors that the nodes logged. It skips those of the Raft library, which logs
// an error whenever a peer is down.
func (l *testbed) errors() string {
	var b strings.Builder
	for _, n := range l.nodes {
		for line := range strings.Lines(n.log()) {
			if strings.Contains(line, "level=ERROR") && !strings.Contains(line, "component=raft") {
				b.WriteString(n.name + ": " + line)
			}
		}
	}
	return b.String()
}

// rejected checks that r has the given exit code, and that its error message contains every string
// in parts.
func (l *testbed) rejected(r result, code int, parts ...string) {
	l.t.Helper()
	if r.code != code {
		l.t.Errorf("exit code %d, want %d\n%s%s", r.code, code, r.out, r.err)
	}
	for _, part := range parts {
		if !strings.Contains(r.err, part) {
			l.t.Errorf("the message does not say %q:\n%s", part, r.err)
		}
	}
}

// sub runs f in a subtest with the same testbed, so that failures are reported for the subtest.
func (l *testbed) sub(name string, f func(*testbed)) {
	l.t.Run(name, func(t *testing.T) {
		outer := l.t
		l.t = t
		defer func() { l.t = outer }()
		f(l)
	})
}

// await polls until check returns nil. After waitTimeout it fails the test with the last error.
func (l *testbed) await(what string, check func() error) {
	l.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			l.t.Fatalf("waited %v until %s: %v\n%s", waitTimeout, what, err, l.logs())
		}
		<-time.After(20 * time.Millisecond) // polling interval
	}
}

func (l *testbed) logs() string {
	var b strings.Builder
	for _, n := range l.nodes {
		fmt.Fprintf(&b, "--- the end of %s's log\n%s\n", n.name, tail(n.log(), 12))
	}
	return b.String()
}

func tail(text string, lines int) string {
	all := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// status returns the status of one node, or an error if the node is unreachable.
func (n *node) status() (*hizov1.StatusResponse, error) {
	one, err := n.testbed.Node(n.addr)
	if err != nil {
		return nil, err
	}
	defer one.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return one.Cluster().Status(ctx, &hizov1.StatusRequest{})
}

// isSealed returns nil if the node reports that it is sealed, and an error otherwise.
func (n *node) isSealed() error {
	st, err := n.status()
	if err == nil && !st.GetSealed() {
		err = errors.New("it is unsealed")
	}
	return err
}

// within returns nil if text contains part, and an error otherwise.
func within(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("%q is not in:\n%s", part, text)
	}
	return nil
}

// awaitUnsealed waits until each of these nodes holds its keys and knows the same leader.
func (l *testbed) awaitUnsealed(nodes ...*node) {
	l.t.Helper()
	for _, n := range nodes {
		l.await(n.name+" is unsealed and follows a leader", func() error {
			if !n.running() {
				l.t.Fatalf("%s has ended:\n%s", n.name, tail(n.log(), 12))
			}
			st, err := n.status()
			switch {
			case err != nil:
				return err
			case st.GetSealed() || st.GetLeaderId() == "":
				return fmt.Errorf("sealed %v, leader %q", st.GetSealed(), st.GetLeaderId())
			}
			return nil
		})
	}
}

// leader waits for a leader, and returns it and the other running nodes.
func (l *testbed) leader() (leader *node, others []*node) {
	l.t.Helper()
	l.await("there is a leader", func() error {
		leader, others = nil, nil
		for _, n := range l.nodes {
			if !n.running() {
				continue
			}
			if st, err := n.status(); err == nil && st.GetLeaderId() == n.name && !st.GetSealed() {
				leader = n
			} else {
				others = append(others, n)
			}
		}
		if leader == nil {
			return errors.New("no node says that it leads")
		}
		return nil
	})
	return leader, others
}

// ctx returns a context for calls with the Go client.
func (l *testbed) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	l.t.Cleanup(cancel)
	return ctx
}

// node is one `hizod server` process.
type node struct {
	testbed *testbed
	name    string // "n1", "n2" and so on
	dir     string // directory with config.yaml, data, hsm and log
	addr    string // client address
	env     []string
	// program is the path of the hizod binary to run. If it is empty, the node runs the build under
	// test.
	program string

	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended
}

func (n *node) path(elem ...string) string { return filepath.Join(append([]string{n.dir}, elem...)...) }

func (n *node) executable() string { return cmp.Or(n.program, filepath.Join(bin, "hizod")) }

// start starts the process, which appends to the existing log.
func (n *node) start() {
	n.testbed.t.Helper()
	log, err := os.OpenFile(n.path("log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.testbed.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(n.executable(), "server", "--config", n.path("config.yaml"))
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH")}, n.env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		n.testbed.t.Fatal(err)
	}
	done := make(chan struct{})
	n.cmd, n.done = cmd, done
	go func() {
		_ = cmd.Wait() // the exit status is in cmd.ProcessState
		close(done)
	}()
	n.testbed.whole.Cleanup(func() {
		_ = cmd.Process.Kill() // the process may have exited already
		<-done
	})
}

func (n *node) running() bool {
	select {
	case <-n.done:
		return false
	default:
		return true
	}
}

// end sends a signal and waits for the process to exit.
func (n *node) end(sig syscall.Signal) {
	n.testbed.t.Helper()
	if err := n.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		n.testbed.t.Fatal(err)
	}
	n.wait()
}

// wait waits for the process to exit and returns its exit code, or -1 if a signal killed it.
func (n *node) wait() int {
	n.testbed.t.Helper()
	select {
	case <-n.done:
	case <-time.After(waitTimeout):
		n.testbed.t.Fatalf("%s does not end:\n%s", n.name, tail(n.log(), 12))
	}
	return n.cmd.ProcessState.ExitCode()
}

// log returns everything that the node has printed, across restarts.
func (n *node) log() string {
	data, err := os.ReadFile(n.path("log"))
	if err != nil && !os.IsNotExist(err) { // a node that has never started has an empty log
		return err.Error()
	}
	return string(data)
}

// failsToStart starts the node, and checks that it exits with code 1 and that its output contains
// every string in parts.
func (n *node) failsToStart(parts ...string) {
	n.testbed.t.Helper()
	before := len(n.log())
	n.start()
	select {
	case <-n.done:
	case <-time.After(waitTimeout):
		n.testbed.t.Errorf("%s runs, instead of refusing to start:\n%s", n.name, tail(n.log(), 12))
		n.end(syscall.SIGKILL)
		return
	}
	code := n.wait()
	said := n.log()[before:]
	if code != 1 {
		n.testbed.t.Errorf("%s ended with code %d, want 1:\n%s", n.name, code, tail(said, 12))
	}
	if strings.Contains(said, "goroutine ") {
		n.testbed.t.Errorf("%s panicked instead of rejecting:\n%s", n.name, tail(said, 40))
	}
	n.testbed.t.Logf("%s", tail(said, 2))
	for _, part := range parts {
		if !strings.Contains(said, part) {
			n.testbed.t.Errorf("%s does not say %q when it refuses to start:\n%s", n.name, part, tail(said, 12))
		}
	}
}
